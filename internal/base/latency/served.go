package latency

// Phase is a part of a commit, as a ZEO server sees it. A commit's phases add up to its time from vote to finish.
type Phase int

// The phases of a commit.
const (
	LockWait Phase = iota // waiting for the commit lock
	Vote                  // the storage's work on the vote
	Client                // from the answer to the vote until the client's next request
	Finish                // the storage's work on the finish
	Phases                // the number of phases
)

// String returns the name of p in the log and in metrics.
func (p Phase) String() string { return [Phases]string{"lock_wait", "vote", "client", "finish"}[p] }

// Served holds the latencies of a storage that a ZEO server serves.
type Served struct {
	Commits [Phases]Counts
	Loads   Counts // a sample
}

// Link is embedded in a public status to carry a [Served] without adding an exported name.
type Link struct{ served Served }

func (l *Link) latencies() *Served { return &l.served }

// Of returns the latencies in a status that embeds a [Link].
func Of(status interface{ latencies() *Served }) *Served { return status.latencies() }
