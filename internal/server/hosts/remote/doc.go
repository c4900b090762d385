// Package remote lets the leader of a cluster use backends on any host, and fences earlier leaders.
//
// Each backend belongs to an [Exporter] on its own host. The Exporter grants one session at a time,
// to the leader of the highest term that it has seen, and only after the previous session has
// settled: none of its requests can take effect any more (rule H3). A leader on the same host uses
// the session directly. A leader on another host reaches it through that host's [Server]:
//
//	Dial ── ZEO connection ──▶ Server ──▶ session ──▶ backend
//	     └─ RPC connections ─▶
//
// Every connection begins with a handshake that carries the term (handshake.go). Loads and commits
// then use the ZEO protocol, and the operations that it lacks use RPCs (rpc.go). The log is read as a
// stream (stream.go), and a resync writes it as one (append.go, bytes.go). A backend that fails a checksum
// reads the other copies through the leader (peers.go).
//
// Hosts of different releases work in one cluster, so the protocol can only be extended. Package
// tests/compat checks that.
package remote
