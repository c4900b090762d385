package leadmodel

import "slices"

// steps gives next all states that follow s.
func (c *Config) steps(s state, next visitor) {
	c.seat(s, next)
	for b := range c.Members {
		c.member(s, b, next)
	}
	for f := range c.Hosts {
		if f+1 != c.stopped {
			c.host(s, f, next)
		}
	}
}

// seat is what happens there by itself.
func (c *Config) seat(s state, next visitor) {
	if dead := s.leader != 0 && s.hosts[s.leader-1].phase == standing; dead || s.leader != 0 && s.lapses > 0 {
		n := s
		n.leader = 0
		if !dead {
			n.lapses--
		}
		next(n, "the lease of host %d expires", s.leader)
	}
	if s.late.pending {
		n := s
		n.late = change{}
		if s.late.current && (s.late.term == s.term || c.Broken.AnyTerm) {
			n.record(s.late.inSync)
		}
		next(n, "a delayed update reaches the membership store")
	}
}

// record stores who is in sync. Its epoch is another one then, so what others know is out of date.
func (s *state) record(inSync uint8) {
	s.inSync = inSync
	s.late.current = false
	for f := range s.hosts {
		s.hosts[f].current = false
	}
}

// member is what a member does by itself.
func (c *Config) member(s state, b int, next visitor) {
	m := s.members[b]
	name := uint8(b + 1)
	if m.coming != 0 {
		n := s
		n.members[b].log = m.log.and(m.coming)
		n.members[b].coming = 0
		n.members[b].soft++
		next(n, "the finish of T%d reaches B%d", m.coming, name)
	}
	if m.coming != 0 && c.Relayed && !s.awaited(b) {
		n := s
		n.members[b].coming = 0
		next(n, "B%d detects the loss of the connection that sent T%d", name, m.coming)
	}
	if m.soft > 0 {
		n := s
		n.members[b].soft--
		next(n, "B%d has T%d on its disk", name, m.log.at(m.log.len()-int(m.soft)))
	}
	if s.restarts > 0 {
		n := s
		n.restarts--
		n.members[b] = member{log: m.log.cut(m.log.len() - int(m.soft))}
		next(n, "B%d restarts", name)
	}
}

// awaited tells whether the session in which a finish was sent to b goes on.
func (s *state) awaited(b int) bool {
	for f := range s.hosts {
		if s.stands(f, b) && s.hosts[f].sessions[b] != noSession && slices.Contains(s.hosts[f].queue[:], s.members[b].coming) {
			return true
		}
	}
	return false
}

// host is what a host does.
func (c *Config) host(s state, f int, next visitor) {
	h := &s.hosts[f]
	name := uint8(f + 1)
	if h.phase == standing {
		if s.leader == 0 && int(s.term) >= f && f+1 != c.apart { // hosts are numbered as they come to lead
			c.takes(s, f, next)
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
	if f+1 == c.apart && h.phase == resolving && !c.Broken.KeepSeat {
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
			c.loses(s, f, b, next)
		}
		if h.phase == resolving && (has(h.inSync, b) || c.CountStale) || h.phase == serving && !has(h.inSync, b) {
			c.opens(s, f, b, next)
		}
		if !s.opened {
			break // all are alike: the first one to be opened is B1
		}
	}
	switch {
	case h.phase == resolving && !h.current:
		c.reads(s, f, next)
	case h.phase == resolving:
		c.resolve(s, f, next)
	default:
		c.serves(s, f, next)
	}
}

// serves is what a host does that has clients.
func (c *Config) serves(s state, f int, next visitor) {
	h := &s.hosts[f]
	c.question(s, f, next)
	c.hears(s, f, next)
	idle := h.queue[0] == 0
	switch {
	case h.doubt && !h.waits(), idle && h.lacks():
		n := s
		n.compares(f)
		next(n, "host %d must compare the backends again", uint8(f+1))
	case h.doubt:
	case idle:
		c.commit(s, f, next)
		c.recover(s, f, next)
	default:
		c.commit(s, f, next)
		c.conclude(s, f, next)
	}
}

// waits tells whether a member of the record has still to answer a finish.
func (h *host) waits() bool {
	for q, txn := range h.queue {
		for b, answer := range h.told[q] {
			if txn != 0 && has(h.inSync, b) && answer == waiting {
				return true
			}
		}
	}
	return false
}

// lacks tells whether it has no session with a member of the record.
func (h *host) lacks() bool {
	for b, session := range h.sessions {
		if has(h.inSync, b) && session == noSession {
			return true
		}
	}
	return false
}

// takes is a host that begins to lead. It does not write the record.
func (c *Config) takes(s state, f int, next visitor) {
	n := s
	n.leader = uint8(f + 1)
	if !c.Broken.SameTerm || s.term == 0 {
		n.term++
	}
	n.hosts[f] = host{phase: resolving, term: n.term, inSync: s.inSync, current: c.Broken.KeepEpoch}
	next(n, "host %d leads in term %d", n.leader, n.term)
}

// reads is a host that reads the record, and writes it with the next epoch (S1).
func (c *Config) reads(s state, f int, next visitor) {
	h := &s.hosts[f]
	if h.term != s.term && !c.Broken.AnyTerm {
		return // it is refused, and sees that another one leads
	}
	n := s
	n.record(s.inSync)
	n.hosts[f].inSync, n.hosts[f].current = s.inSync, true
	next(n, "host %d reads the record and raises its epoch", uint8(f+1))
}

// changes is a change of the record to inSync, with all that may become of it. Why has the number
// of the host, and name if that is not 0. Then, if not nil, is done when it was stored; otherwise
// the host resolves.
func (c *Config) changes(s state, f int, inSync uint8, why string, name uint8, then func(*state), next visitor) {
	h := &s.hosts[f]
	ok := h.current && (h.term == s.term || c.Broken.AnyTerm)
	doubts := func(n state, text string) {
		n.hosts[f].current = false
		n.doubts(f)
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
		doubts(n, why+": refused")
	}
	if s.lost == 0 {
		return
	}
	s.lost--
	if n = s; ok {
		n.record(inSync)
		doubts(n, why+": stored, but the reply is lost")
	}
	if n = s; !s.late.pending {
		n.late = change{pending: true, current: h.current, term: h.term, inSync: inSync}
		doubts(n, why+": no answer")
	}
}

// doubts has host f compare the members as soon as nothing is in flight (L6).
func (s *state) doubts(f int) {
	if s.hosts[f].doubt = true; !s.hosts[f].waits() {
		s.compares(f)
	}
}

// compares has host f compare the members before it goes on. It sees their ends anew.
func (s *state) compares(f int) {
	h := &s.hosts[f]
	*h = host{phase: resolving, term: h.term, current: h.current, inSync: h.inSync, used: h.used, sessions: h.sessions}
	for b := range h.sessions {
		if !has(h.inSync, b) || h.sessions[b] != usable || !s.stands(f, b) {
			h.sessions[b] = noSession
			continue
		}
		h.ends[b] = s.members[b].log
	}
}

// stands tells whether b still has the session that f knows of.
func (s *state) stands(f, b int) bool { return has(s.members[b].serves, f) }
