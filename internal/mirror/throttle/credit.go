package throttle

// This file decides which commits to delay so that a recovery can catch up (rule V5). It has a
// pure state machine, without clocks, locks or I/O.
//
// It works like a token bucket. Each byte committed during a recovery costs k bytes (the ratio)
// that the recovery must have copied first. Commits without enough credit wait in FIFO order.
// Credit does not expire, so nothing waits while applications write less than r/k, where r is the
// copy rate in bytes per second.
//
// Let L be the bytes that the target lacks when copying starts, including running commits. Admitted
// commits never exceed 1/k of the bytes copied, so the lag is at most L - (1 - 1/k)·(bytes
// copied), and the recovery completes within
//
//	L / (r·(1 - 1/k))
//
// plus the final phase: Near transactions and the join. If that phase takes longer than MaxDelay,
// it continues without the commit slot, and from then on commits also wait for the last few
// transactions.
//
// No commit waits longer than MaxDelay, so the bound holds only if k·n·b ≤ r·MaxDelay, where n
// commits of b bytes wait at once. Otherwise commits proceed at n·b/MaxDelay bytes per second. If
// that is below r, the recovery completes within L/(r - n·b/MaxDelay), and if not it may never
// complete. A commit that is admitted without credit leaves a debt, which is paid before any later
// commit. A stalled recovery therefore delays each commit by MaxDelay until its timeout ends it.
//
// Commits and copies are both measured in the bytes that a FileStorage would need (see package
// logcopy). Counting data without headers would underestimate the cost of copying many small
// commits.

// creditController is the state machine. Its event methods return the commits that they admit.
type creditController struct {
	// Ratio is how many bytes are to be copied for each byte committed.
	Ratio float64
	// Near is the backlog, in transactions, up to which commits are not delayed.
	Near int64

	copying  []*copyPhase
	waiting  []*admission // oldest first
	inFlight int64        // commits admitted during a recovery that have not ended
	phases   uint64       // number of copy phases started so far
}

// copyPhase is the copy phase of one recovery.
type copyPhase struct {
	name              string
	number            uint64
	copied, committed int64 // bytes since the phase began
	left              int64 // transactions to copy, including running commits; -1 if unknown
}

// admission represents one commit, from its request until it ends.
type admission struct {
	Bytes  int64
	Open   chan struct{} // closed by the controller's owner when the commit is admitted
	phases uint64        // creditController.phases at admission; later phases were not charged
}

// Copies reports that a backend's recovery starts or continues copying. left is the number of
// transactions to copy, or -1 if unknown.
func (c *creditController) Copies(name string, left int64) []*admission {
	p := c.phase(name)
	if p == nil {
		c.phases++
		p = &copyPhase{name: name, number: c.phases}
		c.copying = append(c.copying, p)
	}
	p.left = left
	if left >= 0 {
		p.left += c.inFlight
	}
	return c.release()
}

// Copied reports that a recovery has copied one transaction, or a part of a byte copy, whose backlog is unknown.
func (c *creditController) Copied(name string, bytes int64) []*admission {
	if p := c.phase(name); p != nil {
		p.copied += bytes
		p.left = max(p.left-1, min(p.left, 0))
	}
	return c.release()
}

// Stops reports that a recovery has stopped copying. Any debt to it is canceled.
func (c *creditController) Stops(name string) []*admission {
	for i, p := range c.copying {
		if p.name == name {
			c.copying = append(c.copying[:i:i], c.copying[i+1:]...)
			break
		}
	}
	return c.release()
}

// Enqueue queues a commit. The result includes it if it is admitted at once.
func (c *creditController) Enqueue(a *admission) []*admission {
	c.waiting = append(c.waiting, a)
	return c.release()
}

// Expires admits a commit that has waited for the maximum delay. It returns false if the commit was
// already admitted.
func (c *creditController) Expires(a *admission) bool {
	if !c.dequeue(a) {
		return false
	}
	c.charge(a)
	return true
}

// Withdraws reports that a waiting or admitted commit was aborted.
func (c *creditController) Withdraws(a *admission) []*admission {
	if c.dequeue(a) {
		return c.release() // it may have blocked later commits
	}
	c.inFlight--
	for _, p := range c.copying {
		if p.number > a.phases {
			continue // the phase started after the admission
		}
		p.committed -= a.Bytes
		p.left = max(p.left-1, min(p.left, 0))
	}
	return c.release()
}

// Grows reports that an admitted commit is larger than declared.
func (c *creditController) Grows(a *admission, bytes int64) {
	a.Bytes += bytes
	for _, p := range c.copying {
		if p.number <= a.phases {
			p.committed += bytes
		}
	}
}

// Commits reports that an admitted commit has succeeded, or may have.
func (c *creditController) Commits(*admission) { c.inFlight-- }

// release admits commits from the head of the queue. It stops at the first one that must wait, so
// that a large commit cannot starve.
func (c *creditController) release() (open []*admission) {
	for len(c.waiting) > 0 && c.hasCredit(c.waiting[0].Bytes) {
		a := c.waiting[0]
		c.waiting = c.waiting[1:]
		c.charge(a)
		open = append(open, a)
	}
	return open
}

// hasCredit reports whether every recovery either has enough credit for a commit, or is close enough to
// the end for its join to copy the rest.
func (c *creditController) hasCredit(bytes int64) bool {
	for _, p := range c.copying {
		near := p.left >= 0 && p.left < c.Near
		if !near && float64(p.copied) < c.Ratio*float64(p.committed+bytes) {
			return false
		}
	}
	return true
}

func (c *creditController) charge(a *admission) {
	a.phases = c.phases
	c.inFlight++
	for _, p := range c.copying {
		p.committed += a.Bytes
		if p.left >= 0 {
			p.left++
		}
	}
}

// dequeue removes a from the queue, and reports whether it was there.
func (c *creditController) dequeue(a *admission) bool {
	for i, w := range c.waiting {
		if w == a {
			c.waiting = append(c.waiting[:i:i], c.waiting[i+1:]...)
			return true
		}
	}
	return false
}

func (c *creditController) phase(name string) *copyPhase {
	for _, p := range c.copying {
		if p.name == name {
			return p
		}
	}
	return nil
}

// Waiting returns how many commits wait.
func (c *creditController) Waiting() int { return len(c.waiting) }

// Copying reports whether a recovery is copying, so that commits need admission.
func (c *creditController) Copying() bool { return len(c.copying) > 0 }

// Slowest returns the backend that limits commits most, or "" if none does.
func (c *creditController) Slowest() (name string) {
	var least float64
	for _, p := range c.copying {
		if credit := float64(p.copied) - c.Ratio*float64(p.committed); name == "" || credit < least {
			name, least = p.name, credit
		}
	}
	return name
}
