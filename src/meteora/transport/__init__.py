"""Messages between nodes: one stream to each peer, with a bounded queue that drops messages when it is full.

Rules:

- A message arrives once, or not at all: Raft needs no more. This package never sends a lost message again. The core
  does, when it knows that the message is still useful.
- Sending never waits. A slow, dead or rejecting peer fills only its own queue, which is bounded.
- Appends to one peer arrive in the order in which they were sent. Small messages overtake them.
- Each batch is checked for its sender before it is read, and each entry for its checksum.

`interface` is the part that the node uses; `outgoing`, `link`, `outbox` and `queue` send; `incoming` and `intake`
receive; `packed`, `codec` and `channel` define the format and settings of both ends; `legacy` serves earlier releases.
"""
