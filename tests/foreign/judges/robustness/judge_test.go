package main

import (
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

type call struct {
	request  model.EtcdRequest
	response model.EtcdResponse
	failure  string
}

const key, lease = "key", 7

var (
	value  = model.ToValueOrHash("value")
	get    = model.EtcdRequest{Type: model.Range, Range: &model.RangeRequest{RangeOptions: model.RangeOptions{Start: key}}}
	grant  = model.EtcdRequest{Type: model.LeaseGrant, LeaseGrant: &model.LeaseGrantRequest{LeaseID: lease}}
	revoke = model.EtcdRequest{Type: model.LeaseRevoke, LeaseRevoke: &model.LeaseRevokeRequest{LeaseID: lease}}
	put    = model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: []model.EtcdOperation{
		{Type: model.PutOperation, Put: model.PutOptions{Key: key, Value: value, LeaseID: lease}},
	}}}
)

func read(revision int64, found ...model.KeyValue) call {
	answer := &model.RangeResponse{KVs: append([]model.KeyValue{}, found...), Count: int64(len(found))}
	return call{request: get, response: model.EtcdResponse{Revision: revision, Range: answer}}
}

// afterLeasedPut returns the history of one client, which puts a key with a lease and then makes the given calls.
func afterLeasedPut(calls []call) []report.ClientReport {
	written := &model.TxnResponse{Results: []model.EtcdOperationResult{{}}}
	beginning := []call{
		read(1),
		{request: grant, response: model.EtcdResponse{Revision: 1, LeaseGrant: &model.LeaseGrantResponse{}}},
		{request: put, response: model.EtcdResponse{Revision: 2, Txn: written}},
	}
	var operations []porcupine.Operation
	for i, each := range append(beginning, calls...) {
		operations = append(operations, porcupine.Operation{
			Input:  each.request,
			Output: model.MaybeEtcdResponse{EtcdResponse: each.response, Error: each.failure},
			Call:   int64(2*i + 1),
			Return: int64(2*i + 2),
		})
	}
	return []report.ClientReport{{KeyValue: operations}}
}

func TestLeaseIsGoneOnceARevocationFindsNone(t *testing.T) {
	notFound := call{request: revoke, failure: rpctypes.ErrLeaseNotFound.Error()}
	timeout := call{request: revoke, failure: rpctypes.ErrTimeout.Error()}
	there := read(2, model.KeyValue{Key: key, ValueRevision: model.ValueRevision{Value: value, ModRevision: 2, Version: 1}})
	gone := read(3)
	for name, each := range map[string]struct {
		calls    []call
		expected validate.ResultStatus
	}{
		"the call has revoked it":        {[]call{notFound, gone}, validate.Success},
		"an earlier call has revoked it": {[]call{timeout, there, gone, notFound, notFound}, validate.Success},
		"the key goes late":              {[]call{notFound, there, gone}, validate.Failure},
		"the key stays":                  {[]call{notFound, there}, validate.Failure},
	} {
		t.Run(name, func(t *testing.T) {
			reports, persisted := afterLeasedPut(each.calls), []model.EtcdRequest{grant, put, revoke}
			result := check(zap.NewNop(), validate.Config{}, reports, persisted, time.Minute)
			if status := result.Linearization.Status; status != each.expected {
				t.Errorf("got %q, expected %q: %v", status, each.expected, result.Error())
			}
		})
	}
}
