// Package clustertest provides an in-memory leader lock ([cluster.Election]) for
// testing leaders and standbys, and a conformance suite for any implementation
// of that interface.
//
// Each simulated host has its own handle on the shared lock and can be
// partitioned from it independently:
//
//	one := clustertest.New(3 * time.Second)
//	two := one.Another()
//	one.On(clustertest.Always(clustertest.Fault{Fails: true})) // one is cut off, two is not
//
// The lock uses only the clock and timers of package time, so in a
// testing/synctest bubble a lease expires without any real waiting.
package clustertest
