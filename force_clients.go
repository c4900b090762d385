package raidstorage

import "github.com/zeoraid/raidstorage/internal/backoff"

// Clients keep caches, and some of them know transactions that Force has given up. ZEO's client refuses a
// server that ends before what it has seen: it would be locked out until somebody else commits, and if all are
// like that then nobody can. So a start that obeys Force makes a transaction that is later than all there ever
// were. What changed since is for the server to say (zeoserver/invalidations.go).

const forcedDescription = "after a forced start: the root object is written again, unchanged"

// endsBeforeGivenUp tells whether an earlier start has obeyed Force, and that transaction is still to be made.
func (m *Mirror) endsBeforeGivenUp() bool {
	for _, given := range m.ledger.current().Overruled {
		if given >= m.view.Load().last {
			return true
		}
	}
	return false
}

// passGivenUp makes that transaction, in the background if it cannot be made now.
func (m *Mirror) passGivenUp() {
	if !m.renewRoot() {
		m.run(func() {
			attempts := m.newBackoff()
			for m.awaitWriteQuorum() && !m.renewRoot() && attempts.Wait(m.ctx) == nil {
			}
		})
	}
}

// awaitWriteQuorum waits until enough backends are in sync for a commit, and returns false if
// the mirror closes first. A backoff that grew during a long resync would lock clients out
// for minutes after it.
func (m *Mirror) awaitWriteQuorum() bool {
	for len(m.view.Load().sessions) < m.tuned().WriteQuorum {
		if backoff.Sleep(m.ctx, lookAgain) != nil {
			return false
		}
	}
	return true
}

// renewRoot tells whether a later transaction is there now, or is not needed: an empty database has none.
func (m *Mirror) renewRoot() bool {
	if m.committed.Load() > 0 {
		return true
	}
	_, err := m.writeRootAgain(m.ctx, forcedDescription)
	if err != nil && !isA[*NotFoundError](err) && !m.closing() {
		m.cfg.Logger.Warn("clients that saw discarded transactions cannot connect until the next commit", "err", err)
		return false
	}
	return true
}
