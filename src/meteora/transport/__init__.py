"""The peer transport: two streams to each peer, with bounded queues that drop messages when full.

Rules:

- Delivery is at most once, which is sufficient for Raft. This package never resends a lost message. The Raft core
  resends a message if it is still needed.
- Sending never blocks. A slow, dead or rejecting peer fills only its own bounded queue.
- Appends and proposals to a peer arrive in order, on the bulk stream. The control stream carries all other messages,
  except snapshots, which use their own connection.
- The sender of each batch is checked before its messages are unpacked, and each entry's checksum is verified.

`interface` is the API that the node uses. `outgoing`, `link`, `outbox` and `queue` send. `incoming` and `intake`
receive. `packed`, `codec` and `channel` define the wire format and shared settings. `legacy` supports earlier releases.
"""
