// Package migrate makes the state of a mirror follow its data into another membership store. Package statekinds lists the kinds
// of state, and says which of them move. Every step can be repeated after a crash.
//
//	adopt.go      a standalone server becomes a host of a cluster
//	leftovers.go  what such a conversion has left in the state directory
//	inherit.go    a first start with existing data
//	beside.go     reading the state that lies beside the data files
//	copy.go       how a leader keeps it there
//	referrers.go  how a standalone server and a standby keep the referrers there
//	mark.go       how a standalone server shows there that a file has belonged to a mirror
//	transfer.go   merging state into a store
//
// The tests of whole conversions are those of package running, in adopt_test.go and state_*_test.go.
package migrate

// Mirror is a configured mirror, as one machine sees it.
type Mirror struct {
	Name     string
	StateDir string
	Files    []File // its writable file backends on this machine
	IsForced bool   // an operator has chosen the backends to start from
	// Identities returns those of its backends on all hosts, as the membership record of a cluster has them. It is nil
	// on a standalone server.
	Identities func() []string
}

// File is a file backend.
type File struct {
	Backend, Path string
	IsFull        bool              // its role
	Explain       func(error) error // adds the remedy to an error about its permissions
}
