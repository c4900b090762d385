// Package etcd has the leader of a cluster decided by etcd, 3.4 or later: it is a cluster.Seat,
// and the register of the membership records that all hosts share.
//
// It asks etcd's JSON gateway, which each of its servers has at /v3, with the standard library
// alone: programs stay small, and need no module of etcd. A client certificate admits the
// connection, but users log in with a password: the gateway does not map certificates to users.
//
// What etcd holds, under /zeoraid/CLUSTER/:
//
//	leader                 the name of the host that leads, with its lease: it goes when that ends
//	last                   the leader of the last term, a cluster.Leader
//	term                   the number of the last term
//	hosts/NAME             a cluster.Host that attends, with a lease
//	mirrors/NAME/epoch     the epoch of the mirror's membership record, to compare it
//	mirrors/NAME/record    that record
//	mirrors/NAME/marks     what was reserved, raidstorage.Marks
//	mirrors/NAME/acknowledged, mirrors/NAME/notes/NOTE    notes
//
// Numbers are decimal, all else is JSON. In names of others odd characters are written as in
// URLs. Each change of a mirror's keys, and of last, compares term in the same transaction: a
// leader that was succeeded changes nothing any more. A user needs the right to read and write
// all that begins with /zeoraid/CLUSTER/.
package etcd // import "github.com/zeoraid/raidstorage/etcd"
