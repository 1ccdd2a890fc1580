// Package kubernetes pins the package whose own tests are the judge: go test k8s.io/apiserver/pkg/storage/etcd3.
package kubernetes

import (
	_ "k8s.io/apiserver/pkg/storage/etcd3"
	_ "k8s.io/apiserver/pkg/storage/etcd3/testserver"
)
