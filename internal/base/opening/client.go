package opening

// Client is the [Hidden] part of the options of a ZEO client.
type Client struct {
	Python Python
	// Replica makes Python's server invalidate its other clients' caches for restored records. That
	// costs a round trip for each transaction.
	Replica bool
	// ReloadsLarge bounds the memory of iterations that ignore blobs: they discard an unexpectedly large record, and load it
	// when it is due. That does not suit a copy, because a load finds only the last record that a transaction has for an object.
	ReloadsLarge bool
}

// Python is the version of Python as which a client connects. A server admits only clients of its
// database's version, and the first commit decides that of a new database.
type Python int

// The versions.
const (
	Python3 Python = iota
	Python2
	AnyPython     // that of the database, for a client that writes no pickles of its own
	PreferPython3 // Python 2 only if a zeoraid server demands it; the caller must check what it writes there
)
