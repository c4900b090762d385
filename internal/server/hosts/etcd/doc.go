// Package etcd implements leader election with etcd 3.4 or later. It provides a [cluster.Election] and
// the membership store that all hosts share.
//
// The package uses only the standard library and etcd's JSON gateway, which every etcd server
// offers at /v3, so programs stay small and need no etcd module. A client certificate admits the
// connection, but users log in with a password, because the gateway does not map certificates to
// users.
//
// The keys under /zeoraid/CLUSTER/ are:
//
//	leader                 the leader's name; deleted when its lease expires
//	last                   the leader of the latest term, a cluster.Leader
//	term                   the number of the latest term
//	hosts/NAME             a cluster.Host that is sending heartbeats, with a lease
//	mirrors/NAME/epoch     the epoch of the mirror's membership record, for compare-and-swap
//	mirrors/NAME/record    the membership record
//	mirrors/NAME/marks     the reserved high-water marks, a raidstorage.Marks
//	mirrors/NAME/acknowledged, mirrors/NAME/notes/NOTE    the checkpoint and auxiliary metadata
//	retired/NAME/TERM/...  the keys of a removed mirror, which an operator has retired in that term
//
// The [cluster.Agreed] configuration and the list of removed mirrors are notes of the reserved mirror name "@cluster".
//
// Numbers are decimal, and structured values are JSON. Special characters in names are escaped as
// in URL paths. Every update of last or of a mirror's keys compares term in the same transaction,
// so a fenced leader cannot change anything. The etcd user needs read and write permission on the
// prefix /zeoraid/CLUSTER/.
package etcd
