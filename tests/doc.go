// Package tests groups the tests that span several packages. Nothing in or below it is public API.
//
//	mirrortests    black-box tests of the mirror
//	faultmatrix    each public operation, with each fault of each call to a backend
//	librarytests   View, Transact, Follow and Copy on every kind of storage
//	histories      random histories of a mirror, compared with a model
//	interop        Python's ZODB and ZEO, Zope, and the procedures of the manual
//	failovertests  clusters of real processes under network and disk faults
//	recoverytests  restores that are killed half way
//	systemtests    the production setup in a virtual machine, with systemd and NFS
//	maintenance    the benchmark of fills, verifications and packs
//	compat         the interfaces and the stored state of released versions
//	rules          conventions of the source and the manual
//	mutation       a program that breaks conditions, to find those that no test holds
//	models         exhaustive models of commits, failover and gateways
//
// The suites that run zeoraid as a process share internal/testkit/hosttest. Only compat does not, because
// it also runs in the source trees of released versions.
package tests
