package leadmodel

import "math/bits"

// opens is the next step of a session with a member: the member takes the term (H3), then the
// seat is asked whether that is still the last one (H4).
func (c *Config) opens(s state, f, b int, next visitor) {
	s.opened = true
	first, second := c.fences, c.confirms
	if c.Broken.ConfirmFirst {
		first, second = second, first
	}
	switch s.hosts[f].sessions[b] {
	case noSession:
		s.hosts[f].sessions[b] = begun
		first(s, f, b, next)
	case begun:
		s.hosts[f].sessions[b] = usable
		second(s, f, b, next)
	}
}

// fences is a member that takes the term of a host, unless it refuses that or waits for its disk.
func (c *Config) fences(s state, f, b int, next visitor) {
	h, m := &s.hosts[f], &s.members[b]
	if b+1 == c.gone || f+1 == c.apart || m.newest > h.term && !c.Broken.Obey || m.soft > 0 && !c.Broken.AnswerEarly {
		return
	}
	m.newest = h.term
	if !c.Broken.KeepSessions {
		m.serves = 0
		if !c.Relayed {
			m.coming = 0
		}
	}
	m.serves |= 1 << f
	c.looks(s, f, b, "host %d has a session with B%d", next)
}

// confirms is the seat that says whether the term stands. If not, the host sees that another one
// leads.
func (c *Config) confirms(s state, f, b int, next visitor) {
	h := &s.hosts[f]
	text := "host %d confirms its term before it uses B%d"
	if h.term != s.term {
		if !c.Broken.NoConfirm && !has(h.used, b) {
			return
		}
		text = "host %d uses B%d without confirming its term"
	}
	if c.Broken.ConfirmOnce {
		h.used |= 1 << b
	}
	c.looks(s, f, b, text, next)
}

// looks notes how the log of b ends, under its commit lock, when the session may be used.
func (c *Config) looks(s state, f, b int, text string, next visitor) {
	h, m := &s.hosts[f], &s.members[b]
	if h.sessions[b] == usable {
		switch {
		case m.coming != 0 || m.soft > 0 && !c.Broken.AnswerEarly:
			return // somebody else still has the lock
		case !s.stands(f, b):
			h.sessions[b] = noSession
			text = "host %d finds that B%d is gone"
		case h.phase == resolving && has(h.inSync, b):
			h.ends[b] = m.log
		}
	}
	next(s, text, uint8(f+1), uint8(b+1))
}

// loses is a host without its session with b: it sees that it is gone, or gives it up. What it
// has sent may still arrive then.
func (c *Config) loses(s state, f, b int, next visitor) {
	n := s
	h := &n.hosts[f]
	text := "host %d sees that its session with B%d is over"
	if s.stands(f, b) {
		if s.cuts == 0 {
			return
		}
		n.cuts--
		text = "host %d closes its connection to B%d"
	}
	h.sessions[b], h.ends[b] = noSession, 0
	for q, txn := range h.queue {
		if txn != 0 && has(h.inSync, b) && h.told[q][b] == waiting {
			h.told[q][b] = failed
		}
	}
	next(n, text, uint8(f+1), uint8(b+1))
}

// resolve is one turn of S2 to S6: who does not answer leaves, who is behind gets the next
// transaction, or all are equal, and clients are served.
func (c *Config) resolve(s state, f int, next visitor) {
	h := &s.hosts[f]
	var there, outdated uint8
	var keep history
	gone := false
	for b := range c.Members {
		if !has(h.inSync, b) && h.sessions[b] == usable && c.CountStale && !c.Broken.IgnoreStale {
			outdated |= 1 << b // it may be gone by now: safety must not depend on it
		}
		if has(h.inSync, b) && h.sessions[b] == usable {
			there |= 1 << b
			gone = gone || !s.stands(f, b)
			if h.ends[b].len() > keep.len() {
				keep = h.ends[b]
			}
		}
	}
	enough := there != 0 && bits.OnesCount8(there|outdated) >= c.Quorum && !gone // M2, S14
	if there != h.inSync && !(enough && c.Broken.KeepAbsent) {
		switch {
		case enough:
			c.changes(s, f, there, "host %d continues without the unreachable backends", 0, nil, next)
		case there == 0 && outdated != 0 && c.Broken.TrustStale:
			c.changes(s, f, outdated, "host %d continues with stale backends only", 0, nil, next)
		}
		return
	}
	for b := range c.Members {
		if !has(there, b) || h.ends[b] == keep {
			continue
		}
		if !h.ends[b].begins(keep) { // S6
			c.changes(s, f, there&^(1<<b), "host %d drops B%d, whose tail differs", uint8(b+1), nil, next)
			return
		}
		n := s
		if !s.stands(f, b) || s.members[b].coming != 0 {
			return // it sees that the session is over
		}
		txn := keep.at(h.ends[b].len())
		n.members[b].log = h.ends[b].and(txn)
		n.hosts[f].ends[b] = n.members[b].log
		next(n, "host %d rolls T%d forward to B%d", uint8(f+1), txn, uint8(b+1))
		return
	}
	n := s
	to := &n.hosts[f]
	to.phase, to.shows, to.ends = serving, keep, [maxMembers]history{}
	n.show(keep)
	next(n, "host %d serves clients", uint8(f+1))
}

// commit is a vote on all members of the record, and the sending of the finish.
func (c *Config) commit(s state, f int, next visitor) {
	h := &s.hosts[f]
	end, q := h.shows, 0
	for ; q < maxDepth && h.queue[q] != 0; q++ {
		end = end.and(h.queue[q])
	}
	if q == c.Depth || int(s.next) > c.Txns || bits.OnesCount8(h.inSync) < c.Quorum {
		return
	}
	n := s
	for b := range c.Members {
		if !has(h.inSync, b) {
			continue
		}
		m := &n.members[b]
		if h.sessions[b] != usable || !s.stands(f, b) || m.coming != 0 || m.log != end {
			return
		}
		m.coming = s.next
	}
	n.next++
	n.hosts[f].queue[q] = s.next
	next(n, "host %d sends the finish of T%d", uint8(f+1), s.next)
}

// hears is an answer to a finish.
func (c *Config) hears(s state, f int, next visitor) {
	h := &s.hosts[f]
	for q, txn := range h.queue {
		for b := range c.Members {
			m := &s.members[b]
			onDisk := m.log.cut(m.log.len() - int(m.soft))
			if txn != 0 && has(h.inSync, b) && h.told[q][b] == waiting && s.stands(f, b) && onDisk.has(txn) {
				n := s
				n.hosts[f].told[q][b] = durable
				next(n, "host %d learns that B%d has T%d", uint8(f+1), uint8(b+1), txn)
			}
		}
	}
}

// conclude ends the oldest transaction in flight, when all have answered (C7, C8).
func (c *Config) conclude(s state, f int, next visitor) {
	h := &s.hosts[f]
	txn := h.queue[0]
	var have uint8
	for b := range c.Members {
		if !has(h.inSync, b) {
			continue
		}
		switch h.told[0][b] {
		case waiting:
			return
		case durable:
			have |= 1 << b
		}
	}
	acknowledge := func(n *state) {
		to := &n.hosts[f]
		to.shows = to.shows.and(txn)
		to.queue, to.told = [maxDepth]uint8{to.queue[1]}, [maxDepth][maxMembers]told{to.told[1]}
		n.show(to.shows)
	}
	n := s
	switch {
	case bits.OnesCount8(have) < c.Quorum:
		n.doubts(f)
		next(n, "host %d does not know the outcome of T%d", uint8(f+1), txn)
	case have == h.inSync || c.Broken.AckAnyhow:
		acknowledge(&n)
		next(n, "host %d acknowledges T%d", uint8(f+1), txn)
	default:
		c.changes(s, f, have, "host %d drops the failed backends and acknowledges T%d", txn, acknowledge, next)
	}
}

// recover brings a member back that the record does not name.
func (c *Config) recover(s state, f int, next visitor) {
	h := &s.hosts[f]
	for b := range c.Members {
		m := &s.members[b]
		if has(h.inSync, b) || h.sessions[b] != usable || !s.stands(f, b) || m.coming != 0 {
			continue
		}
		if m.log != h.shows {
			n := s
			n.members[b].log, n.members[b].soft = h.shows, 0
			next(n, "host %d resyncs B%d", uint8(f+1), uint8(b+1))
			continue
		}
		c.changes(s, f, h.inSync|1<<b, "host %d returns B%d to the in-sync set", uint8(b+1), nil, next)
	}
}

// question is one for the newest state, while it is not known whether the lease is valid: all
// members of the record are asked whether the term stands (H9).
func (c *Config) question(s state, f int, next visitor) {
	h := &s.hosts[f]
	n := s
	to := &n.hosts[f]
	if !h.asked {
		if s.questions > 0 {
			n.questions--
			to.asked, to.least = true, uint8(s.history.len())
			next(n, "host %d receives a request for the latest state", uint8(f+1))
		}
		return
	}
	need := bits.OnesCount8(h.inSync)
	if c.Broken.AskMost {
		need--
	}
	if bits.OnesCount8(h.stands&h.inSync) >= need {
		if h.shows.len() < int(h.least) {
			n.broken = stale
		}
		to.asked, to.stands, to.least = false, 0, 0
		next(n, "host %d answers", uint8(f+1))
		return
	}
	for b := range c.Members {
		if has(h.inSync, b) && !has(h.stands, b) && s.stands(f, b) {
			n := s
			n.hosts[f].stands |= 1 << b
			next(n, "B%[2]d confirms the term of host %[1]d", uint8(f+1), uint8(b+1))
		}
	}
}
