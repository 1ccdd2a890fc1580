"""The peer transport: two streams to each peer, with bounded queues that drop messages when full.

Rules:

- Raft messages are delivered at most once. The streams never resend a lost message, because Raft tolerates loss.
- `Transport.send` never blocks. A slow, dead or rejecting peer fills only its own bounded queues.
- Appends and proposals to a peer are sent in order, on the bulk stream. The control stream carries the other Raft
  messages, except snapshots, which use their own connection.
- The sender of each batch is checked before its messages are unpacked, and each entry's checksum is verified.

`interface` is the API that the node uses. `outgoing`, `link`, `outbox` and `queue` send. `incoming` and `intake`
receive. `packed`, `codec` and `channel` define the wire format and shared settings. `legacy` supports earlier releases.
"""
