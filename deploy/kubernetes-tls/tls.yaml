# The secret `meteora-tls` has the nodes' certificate for both ports (tls.crt, tls.key), and the CA (ca.crt).
# The patch appends its variables, because a variable can refer only to earlier ones.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: METEORA_CERT_FILE
    value: /etc/meteora/tls/tls.crt
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: METEORA_KEY_FILE
    value: /etc/meteora/tls/tls.key
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: METEORA_TRUSTED_CA_FILE
    value: /etc/meteora/tls/ca.crt
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: METEORA_CLIENT_CERT_AUTH
    value: "true"
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: METEORA_PEER_CERT_FILE
    value: /etc/meteora/tls/tls.crt
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: METEORA_PEER_KEY_FILE
    value: /etc/meteora/tls/tls.key
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: METEORA_PEER_TRUSTED_CA_FILE
    value: /etc/meteora/tls/ca.crt
# A peer's certificate must have the pods' name, so a client of the same CA can't act as a peer.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: METEORA_PEER_ALLOWED_NAMES
    value: "*.meteora-peers.$(POD_NAMESPACE).svc"
# For `kubectl exec ... meteora status`, which is a client of its own pod.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: METEORA_CACERT
    value: /etc/meteora/tls/ca.crt
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: METEORA_CERT
    value: /etc/meteora/tls/tls.crt
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: METEORA_KEY
    value: /etc/meteora/tls/tls.key
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value:
    name: tls
    mountPath: /etc/meteora/tls
    readOnly: true
- op: add
  path: /spec/template/spec/volumes/-
  value:
    name: tls
    secret:
      secretName: meteora-tls
      # Only the pod's group can read the key.
      defaultMode: 0440
