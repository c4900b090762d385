// Package cluster provides automatic failover among several hosts that serve the same mirrors. One
// host is the leader at a time. If it is lost, a standby takes over, and no acknowledged
// transaction is lost.
//
// Hosts elect the leader through an [Election], a leader lock such as the one in package etcd. Each
// election starts a term with a higher number. The term is a fencing token: the membership store
// (with a [*storage.DeposedError]) and every host that exports a backend reject requests from an
// older term. Data safety therefore does not depend on clocks or leases, which only determine how
// soon the next leader may start.
package cluster
