package leadmodel

import "math/bits"

// openSession takes the next step of opening a session: the backend accepts the term (rule H3), and
// then the host confirms the term with the leader lock (rule H4).
func (c *Config) openSession(s state, f, b int, next visitor) {
	s.opened = true
	first, second := c.fence, c.confirm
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

// fence makes a backend accept a host's term, unless it rejects the term or waits for its disk.
func (c *Config) fence(s state, f, b int, next visitor) {
	h, m := &s.hosts[f], &s.backends[b]
	if b+1 == c.gone || f+1 == c.isolated || m.newest > h.term && !c.Broken.Obey || m.unsynced > 0 && !c.Broken.AnswerEarly {
		return
	}
	m.newest = h.term
	if !c.Broken.KeepSessions {
		m.sessions = 0
		if !c.Relayed {
			m.inTransit = 0
		}
	}
	m.sessions |= 1 << f
	c.readTail(s, f, b, "host %d has a session with B%d", next)
}

// confirm confirms a host's term with the leader lock. If that fails, the host detects in another
// step that it was fenced.
func (c *Config) confirm(s state, f, b int, next visitor) {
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
	c.readTail(s, f, b, text, next)
}

// readTail records the end of b's log, under its commit lock, once the session is usable.
func (c *Config) readTail(s state, f, b int, text string, next visitor) {
	h, m := &s.hosts[f], &s.backends[b]
	if h.sessions[b] == usable {
		switch {
		case m.inTransit != 0 || m.unsynced > 0 && !c.Broken.AnswerEarly:
			return // another session still holds the commit lock
		case !s.hasSession(f, b):
			h.sessions[b] = noSession
			text = "host %d finds that B%d is gone"
		case h.phase == resolving && has(h.inSync, b):
			h.logs[b] = m.log
		}
	}
	next(s, text, uint8(f+1), uint8(b+1))
}

// loseSession makes a host notice that its session with b is gone, or abandon it. Requests that it
// has sent may still arrive.
func (c *Config) loseSession(s state, f, b int, next visitor) {
	n := s
	h := &n.hosts[f]
	text := "host %d sees that its session with B%d is over"
	if s.hasSession(f, b) {
		if s.cuts == 0 {
			return
		}
		n.cuts--
		text = "host %d closes its connection to B%d"
	}
	h.sessions[b], h.logs[b] = noSession, 0
	for q, txn := range h.queue {
		if txn != 0 && has(h.inSync, b) && h.replies[q][b] == waiting {
			h.replies[q][b] = failed
		}
	}
	next(n, text, uint8(f+1), uint8(b+1))
}

// resolve is one round of rules S2 to S6. It removes the unreachable backends, or copies one
// transaction to a backend that lags, or starts to serve clients if all logs are equal.
func (c *Config) resolve(s state, f int, next visitor) {
	h := &s.hosts[f]
	var reachable, outdated uint8
	var keep history
	gone := false
	for b := range c.Members {
		if !has(h.inSync, b) && h.sessions[b] == usable && c.CountStale && !c.Broken.IgnoreStale {
			outdated |= 1 << b // it may be gone by now, which must not affect safety
		}
		if has(h.inSync, b) && h.sessions[b] == usable {
			reachable |= 1 << b
			gone = gone || !s.hasSession(f, b)
			if h.logs[b].len() > keep.len() {
				keep = h.logs[b]
			}
		}
	}
	enough := reachable != 0 && bits.OnesCount8(reachable|outdated) >= c.Quorum && !gone // rules M2 and S14
	if reachable != h.inSync && !(enough && c.Broken.KeepAbsent) {
		switch {
		case enough:
			c.updateRecord(s, f, reachable, "host %d continues without the unreachable backends", 0, nil, next)
		case reachable == 0 && outdated != 0 && c.Broken.TrustStale:
			c.updateRecord(s, f, outdated, "host %d continues with stale backends only", 0, nil, next)
		}
		return
	}
	for b := range c.Members {
		if !has(reachable, b) || h.logs[b] == keep {
			continue
		}
		if !h.logs[b].isPrefixOf(keep) { // rule S6
			c.updateRecord(s, f, reachable&^(1<<b), "host %d drops B%d, whose tail differs", uint8(b+1), nil, next)
			return
		}
		n := s
		if !s.hasSession(f, b) || s.backends[b].inTransit != 0 {
			return // the host notices the lost session in another step
		}
		txn := keep.at(h.logs[b].len())
		n.backends[b].log = h.logs[b].append(txn)
		n.hosts[f].logs[b] = n.backends[b].log
		next(n, "host %d rolls T%d forward to B%d", uint8(f+1), txn, uint8(b+1))
		return
	}
	n := s
	to := &n.hosts[f]
	to.phase, to.visible, to.logs = serving, keep, [maxMembers]history{}
	n.show(keep)
	next(n, "host %d serves clients", uint8(f+1))
	if c.Neighbor && s.neighbor < h.term {
		n.neighbor = h.term
		next(n, "host %d serves clients, also those of the neighbor", uint8(f+1))
	}
}

// commit votes on all in-sync backends and sends the finish.
func (c *Config) commit(s state, f int, next visitor) {
	h := &s.hosts[f]
	end, q := h.visible, 0
	for ; q < maxDepth && h.queue[q] != 0; q++ {
		end = end.append(h.queue[q])
	}
	if q == c.Depth || int(s.next) > c.Txns || bits.OnesCount8(h.inSync) < c.Quorum {
		return
	}
	n := s
	for b := range c.Members {
		if !has(h.inSync, b) {
			continue
		}
		m := &n.backends[b]
		if h.sessions[b] != usable || !s.hasSession(f, b) || m.inTransit != 0 || m.log != end {
			return
		}
		m.inTransit = s.next
	}
	n.next++
	n.hosts[f].queue[q] = s.next
	next(n, "host %d sends the finish of T%d", uint8(f+1), s.next)
}

// receiveReplies delivers a reply to a finish.
func (c *Config) receiveReplies(s state, f int, next visitor) {
	h := &s.hosts[f]
	for q, txn := range h.queue {
		for b := range c.Members {
			m := &s.backends[b]
			onDisk := m.log.cut(m.log.len() - int(m.unsynced))
			if txn != 0 && has(h.inSync, b) && h.replies[q][b] == waiting && s.hasSession(f, b) && onDisk.has(txn) {
				n := s
				n.hosts[f].replies[q][b] = durable
				next(n, "host %d learns that B%d has T%d", uint8(f+1), uint8(b+1), txn)
			}
		}
	}
}

// conclude completes the oldest transaction in flight once all backends have replied or failed
// (rules C7 and C8).
func (c *Config) conclude(s state, f int, next visitor) {
	h := &s.hosts[f]
	txn := h.queue[0]
	var have uint8
	for b := range c.Members {
		if !has(h.inSync, b) {
			continue
		}
		switch h.replies[0][b] {
		case waiting:
			return
		case durable:
			have |= 1 << b
		}
	}
	acknowledge := func(n *state) {
		to := &n.hosts[f]
		to.visible = to.visible.append(txn)
		to.queue, to.replies = [maxDepth]uint8{to.queue[1]}, [maxDepth][maxMembers]reply{to.replies[1]}
		n.show(to.visible)
	}
	n := s
	switch {
	case bits.OnesCount8(have) < c.Quorum:
		n.markInDoubt(f)
		next(n, "host %d does not know the outcome of T%d", uint8(f+1), txn)
	case have == h.inSync || c.Broken.AckAnyhow:
		acknowledge(&n)
		next(n, "host %d acknowledges T%d", uint8(f+1), txn)
	default:
		c.updateRecord(s, f, have, "host %d drops the failed backends and acknowledges T%d", txn, acknowledge, next)
	}
}

// recover returns a backend to the in-sync set.
func (c *Config) recover(s state, f int, next visitor) {
	h := &s.hosts[f]
	for b := range c.Members {
		m := &s.backends[b]
		if has(h.inSync, b) || h.sessions[b] != usable || !s.hasSession(f, b) || m.inTransit != 0 {
			continue
		}
		if m.log != h.visible {
			n := s
			n.backends[b].log, n.backends[b].unsynced = h.visible, 0
			next(n, "host %d resyncs B%d", uint8(f+1), uint8(b+1))
			continue
		}
		c.updateRecord(s, f, h.inSync|1<<b, "host %d returns B%d to the in-sync set", uint8(b+1), nil, next)
	}
}

// readLatest serves a request for the latest state while the lease may have expired. All in-sync
// backends of the client's own mirror must confirm the term (rule H9).
func (c *Config) readLatest(s state, f int, next visitor) {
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
	byOwn, byNeighbor := bits.OnesCount8(h.confirmed&h.inSync) >= need, s.neighbor == h.term
	if byOwn && c.Broken.AskAllMirrors && s.neighbor == lostNeighbor && h.term == s.term {
		n.broken = refused
		next(n, "host %d waits for the neighbor", uint8(f+1))
		return
	}
	if byOwn || byNeighbor && c.Broken.AskAnyMirror {
		if h.visible.len() < int(h.least) {
			n.broken = stale
		}
		to.asked, to.confirmed, to.least = false, 0, 0
		next(n, "host %d answers", uint8(f+1))
		return
	}
	for b := range c.Members {
		if has(h.inSync, b) && !has(h.confirmed, b) && s.hasSession(f, b) {
			n := s
			n.hosts[f].confirmed |= 1 << b
			next(n, "B%[2]d confirms the term of host %[1]d", uint8(f+1), uint8(b+1))
		}
	}
}
