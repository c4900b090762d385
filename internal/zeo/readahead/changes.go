package readahead

import (
	"sync"

	"github.com/zeoraid/raidstorage/storage"
)

// A client that has used an object tends to need it again after a commit has invalidated it. The
// model therefore logs recent changes, and the reply to a client's next miss offers the new revisions
// of its objects. A client that loads nothing is sent nothing.

const (
	maxChanges = 1 << 14 // changed objects in the log
	maxStale   = 4096    // changed objects that wait to be sent to one client
	maxIgnored = 3       // objects with more changes since their last use share a kind
)

type change struct {
	oid    storage.OID
	tid    storage.TID
	holder uint32 // the client that has cached the new revision, or 0
}

// changeLog is a ring of the latest changes, in tid order.
type changeLog struct {
	mu   sync.Mutex // guards the fields below; publications wait for it
	ring []change
	end  uint64 // the number of changes so far
}

// Changed records a transaction. Calls must be in tid order. If holder is not nil, it has cached the
// revisions that it stored.
func (m *Model) Changed(tid storage.TID, oids []storage.OID, holder *Client) {
	ch := change{tid: tid}
	if holder != nil {
		ch.holder = holder.id
	}
	l := &m.changes
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, ch.oid = range oids[:min(len(oids), maxChanges)] {
		if len(l.ring) < maxChanges {
			l.ring = append(l.ring, ch)
		} else {
			l.ring[l.end%maxChanges] = ch
		}
		l.end++
	}
}

func (l *changeLog) position() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end
}

// read fills dst with the changes from a position on that precede a tid, and advances the position.
// It skips those that the log has lost.
func (l *changeLog) read(dst []change, position *uint64, before storage.TID) []change {
	l.mu.Lock()
	defer l.mu.Unlock()
	*position = max(*position, l.end-uint64(len(l.ring)))
	for ; *position < l.end && len(dst) < cap(dst) && l.ring[*position%maxChanges].tid < before; *position++ {
		dst = append(dst, l.ring[*position%maxChanges])
	}
	return dst
}

// Committed adds the credit for a commit of the client. It does not wait for a running Answer.
func (c *Client) Committed() { c.commits.Add(1) }

// noticeChanges applies the changes that a snapshot includes to the record of the client's cache.
func (c *Client) noticeChanges(before storage.TID) {
	var buffer [256]change
	waiting := len(c.stale)
	for range maxChanges / len(buffer) {
		changes := c.model.changes.read(buffer[:0], &c.position, before)
		for _, ch := range changes {
			c.noticeChange(ch)
		}
		if len(changes) < len(buffer) {
			break
		}
	}
	added := c.stale[waiting:]
	c.model.estimate(added)
	c.model.recordUse(nil, added) // afterwards, because the hits of these trials come later
	for _, l := range added {
		c.objects.entry(l.to).noticed = false
		*c.expected.entry(l.to) = expectation{kinds: [3]kind{l.kind}, n: 1}
	}
}

func (c *Client) noticeChange(ch change) {
	was := c.objects.get(ch.oid)
	switch {
	case ch.holder == c.id && !was.outdated(): // otherwise the server has merged it, and the client lacks the result
		*c.objects.entry(ch.oid) = object{reply: c.reply, used: true}
	case was.reply > 0 || was.outdated() && !was.noticed:
		now := object{size: was.size, changes: min(was.changes+1, maxIgnored), noticed: len(c.stale) < maxStale}
		*c.objects.entry(ch.oid) = now
		l := link{to: ch.oid, p: 0.5, kind: kindOf(changeLink, 0)}
		if !was.used {
			l.p, l.kind = 0.1, c.kindOfUnused(now)
		}
		if now.noticed {
			c.stale = append(c.stale, l)
		}
	}
}

// kindOfUnused returns the kind of a changed object whose last revision the client has not used. A
// writer holds many guesses. Their sizes stand for their classes, so that the hits of small index
// buckets do not keep large records of other classes coming.
func (c *Client) kindOfUnused(o object) kind {
	if c.writer {
		return kindOf(changeLink, uint32(o.changes), magnitude(int(o.size))/2)
	}
	return kindOf(changeLink, uint32(o.changes))
}

// ageStale keeps the changed objects that a reply has not sent. It makes them less probable, so that
// the list empties even if the client has no credit.
func (c *Client) ageStale() {
	waiting := c.stale[:0]
	for _, l := range c.stale {
		l.p *= skipDecay
		if c.probable(l) && c.objects.get(l.to).outdated() {
			waiting = append(waiting, l)
		}
	}
	c.stale = waiting
}

// estimate replaces the prior probability of each link with the estimate for its kind.
func (m *Model) estimate(links []link) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, l := range links {
		links[i].p = m.rates[l.kind].estimate(l.p, 2)
	}
}
