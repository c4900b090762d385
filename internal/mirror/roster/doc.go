// Package roster holds what a mirror remembers about each of its backends, and the rules that depend on
// nothing else. It has no locks, clock or I/O.
//
//	entry.go   what the mirror remembers about a backend, and when it forgets it
//	roster.go  how the entries follow the configuration
//	judge.go   when the mirror may discard a backend's log
//	forced.go  when a request for a forced start is a leftover
//
// The roster is part of the membership record. While a mirror is open, only its ledger writes it.
package roster
