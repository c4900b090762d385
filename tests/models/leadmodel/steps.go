package leadmodel

import "slices"

// steps calls next for all successors of s.
func (c *Config) steps(s state, next visitor) {
	c.serviceSteps(s, next)
	if n := s; c.Neighbor && s.neighbor != lostNeighbor {
		n.neighbor = lostNeighbor
		next(n, "the neighbor loses a backend")
	}
	for b := range c.Members {
		c.backendSteps(s, b, next)
	}
	for f := range c.Hosts {
		if f+1 != c.stopped {
			c.hostSteps(s, f, next)
		}
	}
}

// serviceSteps are the steps of the election service.
func (c *Config) serviceSteps(s state, next visitor) {
	if dead := s.leader != 0 && s.hosts[s.leader-1].phase == standby; dead || s.leader != 0 && s.lapses > 0 {
		n := s
		n.leader = 0
		if !dead {
			n.lapses--
		}
		next(n, "the lease of host %d expires", s.leader)
	}
	if s.delayed.pending {
		n := s
		n.delayed = update{}
		if s.delayed.current && (s.delayed.term == s.term || c.Broken.AnyTerm) {
			n.record(s.delayed.inSync)
		}
		next(n, "a delayed update reaches the membership store")
	}
}

// record stores the in-sync set. That raises the epoch, which outdates what the hosts know.
func (s *state) record(inSync uint8) {
	s.inSync = inSync
	s.delayed.current = false
	for f := range s.hosts {
		s.hosts[f].current = false
	}
}

// backendSteps are the steps that a backend takes by itself.
func (c *Config) backendSteps(s state, b int, next visitor) {
	m := s.backends[b]
	name := uint8(b + 1)
	if m.inTransit != 0 {
		n := s
		n.backends[b].log = m.log.append(m.inTransit)
		n.backends[b].inTransit = 0
		n.backends[b].unsynced++
		next(n, "the finish of T%d reaches B%d", m.inTransit, name)
	}
	if m.inTransit != 0 && c.Relayed && !s.awaited(b) {
		n := s
		n.backends[b].inTransit = 0
		next(n, "B%d detects the loss of the connection that sent T%d", name, m.inTransit)
	}
	if m.unsynced > 0 {
		n := s
		n.backends[b].unsynced--
		next(n, "B%d has T%d on its disk", name, m.log.at(m.log.len()-int(m.unsynced)))
	}
	if s.restarts > 0 {
		n := s
		n.restarts--
		n.backends[b] = backend{log: m.log.cut(m.log.len() - int(m.unsynced))}
		next(n, "B%d restarts", name)
	}
}

// awaited reports whether the session that sent b its pending finish still exists.
func (s *state) awaited(b int) bool {
	for f := range s.hosts {
		if s.hasSession(f, b) && s.hosts[f].sessions[b] != noSession && slices.Contains(s.hosts[f].queue[:], s.backends[b].inTransit) {
			return true
		}
	}
	return false
}

// hostSteps are the steps of a host.
func (c *Config) hostSteps(s state, f int, next visitor) {
	h := &s.hosts[f]
	name := uint8(f + 1)
	if h.phase == standby {
		if s.leader == 0 && int(s.term) >= f && f+1 != c.isolated { // hosts are numbered in the order in which they first lead
			c.acquire(s, f, next)
		}
		return
	}
	ends := func(n state, text string) {
		n.hosts[f] = host{}
		next(n, text, name)
	}
	if h.term != s.term && !(c.Broken.Insist && h.phase == resolving) {
		ends(s, "host %d detects that another host leads")
	}
	if s.crashes > 0 {
		n := s
		n.crashes--
		ends(n, "host %d crashes")
	}
	if f+1 == c.isolated && h.phase == resolving && !c.Broken.KeepSeat {
		n := s
		if s.leader == name {
			n.leader = 0
		}
		ends(n, "host %d releases the leader lock because it reaches no backend")
	}
	if h.term == s.term && s.leader == 0 {
		n := s
		n.leader = name
		next(n, "host %d reacquires the leader lock", name)
	}
	for b := range c.Members {
		if h.sessions[b] != noSession {
			c.loseSession(s, f, b, next)
		}
		if h.phase == resolving && (has(h.inSync, b) || c.CountStale) || h.phase == serving && !has(h.inSync, b) {
			c.openSession(s, f, b, next)
		}
		if !s.opened {
			break // by symmetry, the first backend to be opened is B1
		}
	}
	switch {
	case h.phase == resolving && !h.current:
		c.raiseEpoch(s, f, next)
	case h.phase == resolving:
		c.resolve(s, f, next)
	default:
		c.servingSteps(s, f, next)
	}
}

// servingSteps are the steps of a host that serves clients.
func (c *Config) servingSteps(s state, f int, next visitor) {
	h := &s.hosts[f]
	c.readLatest(s, f, next)
	c.receiveReplies(s, f, next)
	idle := h.queue[0] == 0
	switch {
	case h.inDoubt && !h.awaitsReply(), idle && h.lacksSession():
		n := s
		n.startResolving(f)
		next(n, "host %d must compare the backends again", uint8(f+1))
	case h.inDoubt:
	case idle:
		c.commit(s, f, next)
		c.recover(s, f, next)
	default:
		c.commit(s, f, next)
		c.conclude(s, f, next)
	}
}

// awaitsReply reports whether an in-sync backend has yet to reply to a finish.
func (h *host) awaitsReply() bool {
	for q, txn := range h.queue {
		for b, answer := range h.replies[q] {
			if txn != 0 && has(h.inSync, b) && answer == waiting {
				return true
			}
		}
	}
	return false
}

// lacksSession reports whether the host has no session with some in-sync backend.
func (h *host) lacksSession() bool {
	for b, session := range h.sessions {
		if has(h.inSync, b) && session == noSession {
			return true
		}
	}
	return false
}

// acquire makes a host the leader. It does not write the record.
func (c *Config) acquire(s state, f int, next visitor) {
	n := s
	n.leader = uint8(f + 1)
	if !c.Broken.SameTerm || s.term == 0 {
		n.term++
	}
	n.hosts[f] = host{phase: resolving, term: n.term, inSync: s.inSync, current: c.Broken.KeepEpoch}
	next(n, "host %d leads in term %d", n.leader, n.term)
}

// raiseEpoch reads the record and writes it with the next epoch (rule S1).
func (c *Config) raiseEpoch(s state, f int, next visitor) {
	h := &s.hosts[f]
	if h.term != s.term && !c.Broken.AnyTerm {
		return // rejected; the host detects the new leader in another step
	}
	n := s
	n.record(s.inSync)
	n.hosts[f].inSync, n.hosts[f].current = s.inSync, true
	next(n, "host %d reads the record and raises its epoch", uint8(f+1))
}

// updateRecord sets the in-sync set, with every possible outcome. why is a format for the number of
// the host and, unless it is 0, name. then, if not nil, runs when the update has succeeded. After
// any other outcome the host resolves.
func (c *Config) updateRecord(s state, f int, inSync uint8, why string, name uint8, then func(*state), next visitor) {
	h := &s.hosts[f]
	ok := h.current && (h.term == s.term || c.Broken.AnyTerm)
	inDoubt := func(n state, text string) {
		n.hosts[f].current = false
		n.markInDoubt(f)
		next(n, text, uint8(f+1), name)
	}
	n := s
	if ok {
		n.record(inSync)
		n.hosts[f].inSync, n.hosts[f].current = inSync, true
		if then != nil {
			then(&n)
		}
		next(n, why, uint8(f+1), name)
	} else {
		inDoubt(n, why+": refused")
	}
	if s.lost == 0 {
		return
	}
	s.lost--
	n = s
	if ok {
		n.record(inSync)
		inDoubt(n, why+": stored, but the reply is lost")
	}
	n = s
	if !s.delayed.pending {
		n.delayed = update{pending: true, current: h.current, term: h.term, inSync: inSync}
		inDoubt(n, why+": no answer")
	}
}

// markInDoubt makes host f compare the backends as soon as nothing is in flight (rule L6).
func (s *state) markInDoubt(f int) {
	s.hosts[f].inDoubt = true
	if !s.hosts[f].awaitsReply() {
		s.startResolving(f)
	}
}

// startResolving makes host f compare the backends before it continues. It reads their logs again.
func (s *state) startResolving(f int) {
	h := &s.hosts[f]
	*h = host{phase: resolving, term: h.term, current: h.current, inSync: h.inSync, used: h.used, sessions: h.sessions}
	for b := range h.sessions {
		if !has(h.inSync, b) || h.sessions[b] != usable || !s.hasSession(f, b) {
			h.sessions[b] = noSession
			continue
		}
		h.logs[b] = s.backends[b].log
	}
}

// hasSession reports whether backend b still has the session that host f knows of.
func (s *state) hasSession(f, b int) bool { return has(s.backends[b].sessions, f) }
