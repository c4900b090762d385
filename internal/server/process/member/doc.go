// Package member runs the etcd member that is embedded in each host of a cluster. No other package
// imports etcd's server, so users of the library do not compile it.
//
// The member is a child process of the server (supervisor.go), because etcd panics on damaged data,
// which must not stop the database. It uses the two ports after the cluster port. The first is etcd's
// peer port. The second is open for as long as the process runs (port.go). It serves etcd's JSON API
// while there is a member, and always answers the probes of other hosts.
//
// A store is one etcd cluster, identified by a random id. From the answers to its probes, a process
// decides whether to start the member that it has, to join a store, to found one, or to wait
// (decide.go). The rules are J1 to J12 in docs/develop/rules.md.
//
// Hosts of different versions exchange the types in protocol.go, so those may only gain fields.
package member
