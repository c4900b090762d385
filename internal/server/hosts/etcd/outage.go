package etcd

import (
	"sync"
	"time"
)

// outages detects the end of an outage of etcd. An etcd that restarts or elects a leader extends its
// leases, but one that was merely paused expires them as soon as it continues. The leader lock is then
// free although the leader is healthy, and the standbys would race its next renewal.
type outages struct {
	lease time.Duration

	mu       sync.Mutex // guards the fields below
	answered time.Time  // when the lock's state was last read
	ended    time.Time  // when the last outage ended
}

// recordAnswer records that the lock's state was read. Every host reads it three times per lease
// period, and an outage must last two thirds of one to outlast a renewed lease.
func (o *outages) recordAnswer() {
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	if now.Sub(o.answered) > o.lease*3/5 {
		o.ended = now
	}
	o.answered = now
}

// graceLeft returns how much longer a free lock is left to the last leader. etcd takes up to half a
// second to revoke an expired lease, and the leader retries nine times per lease period.
func (o *outages) graceLeft() time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	return time.Second + o.lease/6 - time.Since(o.ended)
}
