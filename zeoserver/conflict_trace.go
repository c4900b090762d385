package zeoserver

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// A transaction collects its conflicts, and adds them to the statistics when it ends: its merges if
// it has committed, and otherwise the objects that stood in its way.

const (
	// maxObstacles limits the unmerged conflicts that a transaction records, and the objects that are
	// loaded to find them.
	maxObstacles = 1000
	// surveyTimeout limits how long that search delays the client's error.
	surveyTimeout = 5 * time.Second
)

var errReadChanged = errors.New("the transaction relied on an object that another one changed")

// conflictEvent is a conflict of a vote with the committed transaction other.
type conflictEvent struct {
	oid     storage.OID
	other   storage.TID
	outcome ConflictOutcome
	reason  error  // why the server has not merged it
	class   string // of an object that the client may be able to resolve
}

// conflictKind is what decides whether a client can resolve a conflict, as far as the server knows.
type conflictKind struct{ class, reason string }

func (e conflictEvent) kind() conflictKind { return conflictKind{e.class, e.reason.Error()} }

// unmerged returns the event for a store that the server cannot merge with the transaction other.
func unmerged(o *op, other storage.TID, reason error) conflictEvent {
	return conflictEvent{o.oid, other, ConflictFailed, reason, truncated([]byte(pickleref.ClassName(o.data)))}
}

// readConflict returns the event for an object that the transaction other has changed since it was read.
func readConflict(oid storage.OID, other storage.TID) conflictEvent {
	return conflictEvent{oid: oid, other: other, outcome: ConflictRead, reason: errReadChanged}
}

// conflictTrace holds the conflicts of a transaction.
type conflictTrace struct {
	merges    []conflictEvent // by the server or the client
	obstacles []conflictEvent // not merged so far; the client learns of the first one first
	refused   bool            // the server has failed the vote without examining all objects
}

func (c *conflictTrace) obstacle(oid storage.OID) int {
	return slices.IndexFunc(c.obstacles, func(e conflictEvent) bool { return e.oid == oid })
}

// addObstacle records a conflict that the server has not merged.
func (c *conflictTrace) addObstacle(e conflictEvent) {
	if len(c.obstacles) < maxObstacles && c.obstacle(e.oid) < 0 {
		c.obstacles = append(c.obstacles, e)
	}
}

// refuse records the conflict with which the server fails the vote.
func (c *conflictTrace) refuse(e conflictEvent) {
	c.obstacles = slices.DeleteFunc(c.obstacles, func(other conflictEvent) bool { return other.oid == e.oid })
	c.obstacles, c.refused = slices.Insert(c.obstacles, 0, e), true
}

// noteStore records that the client has resolved a conflict on oid, if there was one.
func (t *txn) noteStore(oid storage.OID) {
	c := &t.trace.conflicts
	if i := c.obstacle(oid); i >= 0 {
		t.c.store.conflicts.addResolvable(c.obstacles[i].kind())
		c.merges = append(c.merges, conflictEvent{oid: oid, other: c.obstacles[i].other, outcome: ConflictResolved})
		c.obstacles = slices.Delete(c.obstacles, i, i+1)
	}
}

// surveyObstacles finds the other obstacles of a vote that the server has refused at the first. It
// releases the commit lock, and then examines the revisions that were current at that moment.
func (t *txn) surveyObstacles(ctx context.Context) {
	c, st := &t.trace.conflicts, t.c.store
	if !c.refused || t.meta.TID != 0 { // nothing is merged for a client that supplies the tid
		return
	}
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	if st.publisher.awaitPending(ctx) != nil {
		return
	}
	through := st.publisher.lastTID()
	st.commits.remove(t.entry)
	final, err := t.log.lastStores()
	if err != nil {
		return
	}
	loads := 0
	_ = t.log.each(func(i int, o *op) error { // an error only leaves the list incomplete
		last, stored := final[o.oid]
		if o.serial == 0 || stored && last.index != i || !stored && o.kind != opCheck || c.obstacle(o.oid) >= 0 {
			return nil
		}
		if loads++; loads > maxObstacles {
			return errors.New("too many objects")
		}
		rev, err := st.storage.LoadBefore(ctx, o.oid, through+1)
		if err != nil || rev.Serial == o.serial {
			return ctx.Err()
		}
		if !stored {
			c.addObstacle(readConflict(o.oid, rev.Serial))
			return nil
		}
		_, reason, err := t.mergedRecord(ctx, o, rev)
		if reason != nil {
			c.addObstacle(unmerged(o, rev.Serial, reason))
		}
		return err
	})
}

// noteCommitted counts the merges of a transaction that has committed.
func (t *txn) noteCommitted() {
	for _, e := range t.trace.conflicts.merges {
		t.c.store.conflicts.add(e.oid, t.exampleOf(e), true)
	}
	t.trace.conflicts = conflictTrace{}
}

// noteFailure counts the obstacles of a transaction that ends, if it has any.
func (t *txn) noteFailure() {
	stats := &t.c.store.conflicts
	for i, e := range t.trace.conflicts.obstacles {
		if i == 0 {
			t.c.activity.conflicts.Add(1)
		} else if stats.isResolvable(e.kind()) {
			continue // a client gives up at the first obstacle, and might have resolved this one
		}
		stats.add(e.oid, t.exampleOf(e), i == 0)
	}
}

func (t *txn) exampleOf(e conflictEvent) ConflictExample {
	c := t.c
	client, _ := c.label.Load().(string)
	if client == "" {
		client = c.nc.RemoteAddr().String()
	}
	example := ConflictExample{
		Time: c.srv.cfg.Clock(), Outcome: e.outcome, Client: client,
		User: truncated(t.meta.User), Description: truncated(t.meta.Description), OtherTID: e.other,
	}
	if e.reason != nil {
		example.Reason = e.reason.Error()
	}
	return example
}
