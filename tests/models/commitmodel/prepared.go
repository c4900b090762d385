package commitmodel

import "math/bits"

// This file adds prepared transactions (rules A2, A5 and A8). Such a transaction is in flight before
// any backend has voted on it. Its call waits in each backend's queue without the commit lock, so it
// can outlive the transaction and the session, and run after a resolution or a join.
//
// The model allows more than the mirror does. An abandoned call may run at any time and in any
// order. A call counts as awaited until its transaction completes, although rule L8 may fail it
// sooner. Any subset of the suspects may be skipped. Objects (rule A1) and tids are not modeled.

// worker is the part of a backend's state that survives when the backend is reopened.
type worker struct {
	queued uint8 // the set of prepared transactions whose call has not run; bit t is transaction t
	locked uint8 // the transaction that has passed rule A8 and holds the commit lock, or 0
}

// has reports whether the finish of t may still start.
func (w worker) has(t uint8) bool { return w.queued&(1<<t) != 0 || w.locked == t }

// last returns the transaction that the next one follows (rule L7).
func (s *state) last() uint8 {
	if t := s.queue.tail(); t != 0 {
		return t
	}
	return s.history.tail()
}

// nextCall returns the oldest call in the queue of backend i that the server awaits, or 0.
func (s *state) nextCall(i int) uint8 {
	for _, t := range s.queue[:s.queue.len()] {
		if s.workers[i].queued&(1<<t) != 0 {
			return t
		}
	}
	return 0
}

// locked returns the backends whose commit lock a prepared transaction holds.
func (s *state) locked() (mask uint8) {
	for i, w := range s.workers {
		if w.locked != 0 {
			mask |= 1 << i
		}
	}
	return mask
}

// unanimous reports whether a serial vote or a reservation succeeds now. Both run behind the queued
// calls, take the commit locks, and need the expected last transaction from all in-sync backends.
func (e *explorer) unanimous(s *state) bool {
	for i := range e.cfg.Members {
		if s.believed&(1<<i) != 0 && (s.nextCall(i) != 0 || s.m[i].log.tail() != s.last()) {
			return false
		}
	}
	return s.locked()&s.believed == 0
}

// preparedSteps are a prepare, an abort, and the request to finish a prepared transaction.
func (e *explorer) preparedSteps(s state) {
	if s.prepared > 0 {
		n := s
		n.prepared--
		e.To(n, "abort a prepared transaction")
	}
	if s.inDoubt || e.holder(&s) != 0 {
		return
	}
	alive := e.alive(&s)
	covers := alive == s.believed
	if int(s.next+s.prepared) <= e.cfg.Txns && covers && bits.OnesCount8(alive) > e.cfg.Quorum && e.unanimous(&s) {
		n := s
		n.prepared++
		e.To(n, "prepare a transaction")
	}
	if s.prepared == 0 || int(s.queue.len()) >= e.cfg.Depth || !covers && s.queue[0] != 0 {
		return
	}
	var suspects uint8 // may write or be skipped (rule A5)
	for i, m := range s.m {
		if m.suspect {
			suspects |= s.believed & (1 << i)
		}
	}
	// Choosing the tid and queueing the calls are one step. Whatever happens between them can also
	// happen before the first call runs, except for an abort, which leaves nothing behind.
	for writers := range uint8(1) << e.cfg.Members {
		if writers&^suspects != alive || bits.OnesCount8(writers) < e.cfg.Quorum {
			continue
		}
		n, t := s, s.next
		n.txn[t] = inFlight
		n.base[t] = s.last()
		n.next = t + 1
		n.prepared = s.prepared - 1
		n.queue[n.queue.len()] = t
		for i := range e.cfg.Members {
			if writers&(1<<i) != 0 {
				n.workers[i].queued |= 1 << t
			}
		}
		e.To(n, "queue T%d on backends %b", t, writers)
	}
}

// workerSteps are the calls that backend i runs, and a failed read that makes it a suspect.
func (e *explorer) workerSteps(s state, i int) {
	m, b := s.m[i], uint8(i)
	if !m.dead && !m.suspect && int(s.faults) < e.cfg.Faults {
		n := s
		n.m[i].suspect = true
		n.faults++
		e.To(n, "B%d fails a read", b)
	}
	if m.suspect { // its supervisor does not need the commit slot for this
		n := s
		n.m[i].abandon()
		e.To(n, "the session of B%d is closed", b)
	}
	if t := s.workers[i].locked; t != 0 {
		n := s
		n.workers[i].locked = 0
		if m.dead {
			e.To(n, "B%d discards T%d", b, t)
		}
		n.m[i].log[m.log.len()] = t
		e.To(n, "B%d appends T%d", b, t)
		return
	}
	if e.holder(&s) != 0 && !m.dead {
		return // a serial transaction holds the commit lock
	}
	for t := uint8(1); t < s.next; t++ {
		if s.workers[i].has(t) && (s.txn[t] != inFlight || t == s.nextCall(i)) {
			e.votePrepared(s, i, t)
		}
	}
}

// votePrepared runs the call of t on backend i, up to and including the checks of rule A8. A failure
// does not close the session: the server notices it only when t completes.
func (e *explorer) votePrepared(s state, i int, t uint8) {
	awaited := s.txn[t] == inFlight
	if !awaited && !e.cfg.Broken.FinishAbandoned {
		return // the call has no effect, and leaving it queued saves states
	}
	n, b := s, uint8(i)
	n.workers[i].queued &^= 1 << t
	if s.m[i].log.tail() != s.base[t] && !e.cfg.Broken.FinishOnAnyTail {
		e.To(n, "B%d rejects T%d", b, t)
		return
	}
	if awaited && int(s.faults) < e.cfg.Faults {
		n := n
		n.faults++
		e.To(n, "B%d fails to write T%d", b, t)
	}
	n.workers[i].locked = t
	e.To(n, "B%d votes on T%d", b, t)
}
