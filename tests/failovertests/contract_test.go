//go:build interop && linux

package failovertests

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const (
	// contractTime is the longest pause of commits, and the time that a warning may take to appear.
	contractTime = 15 * time.Second
	// supportedRoundTrip is the longest round trip to a witness for which the contract holds.
	supportedRoundTrip = 300 * time.Millisecond
	excessiveRoundTrip = 800 * time.Millisecond
)

// limit returns contractTime plus the margin for a loaded machine.
func (s *site) limit() time.Duration {
	return contractTime + time.Duration(seeded.Number(s.t, "RAIDSTORAGE_FAILOVER_MARGIN", 0))*time.Second
}

func allCommittedSince(clients []*client, since time.Time) (err error) {
	for _, c := range clients {
		err = errors.Join(err, c.CommittedSince(since))
	}
	return err
}

// expectCommits watches the clients for a period, and then until each has committed again. No client
// may pause for longer than the limit. A longer pause is still measured, up to recoveryTimeout.
func (s *site) expectCommits(clients []*client, period time.Duration) {
	s.t.Helper()
	began := time.Now()
	testutil.Must(s.t, s.poll(period+recoveryTimeout, func() error {
		if time.Since(began) < period {
			return errors.New("the period has not ended")
		}
		return allCommittedSince(clients, began.Add(period))
	}))
	if len(clients) == 0 {
		s.step("the contract covers no client")
		return
	}
	slowest := slices.MaxFunc(clients, func(a, b *client) int { return cmp.Compare(a.LongestPause(began), b.LongestPause(began)) })
	pause := slowest.LongestPause(began)
	s.step("longest pause %.1f s, among clients %v", pause.Seconds(), clients)
	if pause > s.limit() {
		s.t.Fatalf("client %s could not commit for %.1f s, want at most %v", slowest, pause.Seconds(), s.limit())
	}
}

// awaitCommits waits until every client has committed again.
func (s *site) awaitCommits() {
	s.t.Helper()
	now := time.Now()
	s.await(recoveryTimeout, "all clients commit", func() error { return allCommittedSince(s.clients, now) })
}

// checkWarning returns an error unless the host's status, metrics and page all warn that failover is
// not possible or, if want is false, none of them does.
func (h *host) checkWarning(want bool) error {
	st, statusErr := h.status()
	metrics, metricsErr := h.get("/metrics")
	page, pageErr := h.get("/")
	if err := errors.Join(statusErr, metricsErr, pageErr); err != nil {
		return err
	}
	gauge := regexp.MustCompile(`(?m)^zeoraid_failover_possible\b.*`).Find(metrics)
	onPage := bytes.Contains(page, []byte("ailover is not possible"))
	if (st.Cluster.NoFailover != "") != want || bytes.HasSuffix(gauge, []byte(" 0")) != want || onPage != want {
		return fmt.Errorf("host %s has no_failover %q, gauge %q, warning on the page: %t", h, st.Cluster.NoFailover, gauge, onPage)
	}
	return nil
}

// expectWarning waits until the leader warns that failover is not possible, and names the cause.
func (s *site) expectWarning(leader, cause *host) {
	s.t.Helper()
	s.await(s.limit(), "a warning about "+cause.name, func() error {
		if err := leader.checkWarning(true); err != nil {
			return err
		}
		if st, err := leader.status(); !strings.Contains(st.Cluster.NoFailover, cause.name) {
			return errors.Join(err, fmt.Errorf("no_failover does not name the host: %s", st.Cluster.NoFailover))
		}
		if line, err := leader.statusLine(); err == nil {
			return fmt.Errorf("zeoraid status reports no problem: %s", line)
		}
		return nil
	})
}

// healthy returns the leader, and an error unless all hosts serve and report no problem.
func (s *site) healthy() (*host, error) {
	leader, st := s.leader()
	if leader == nil {
		return nil, errors.New("no host leads")
	}
	if inSync := s.inSync(st); len(inSync) < len(s.replicas()) {
		return nil, fmt.Errorf("only the backends of %v are in sync", inSync)
	}
	for _, h := range s.replicas() {
		if _, err := h.get("/servingz"); err != nil {
			return nil, err
		}
	}
	if err := leader.checkWarning(false); err != nil {
		return nil, err
	}
	if err := leader.acknowledgeReverts(st); err != nil {
		return nil, err
	}
	for _, h := range s.hosts {
		if _, err := h.statusLine(); err != nil {
			return nil, fmt.Errorf("host %s: %w", h, err)
		}
	}
	return leader, nil
}

func (s *site) awaitHealthy() (leader *host) {
	s.t.Helper()
	s.await(recoveryTimeout, "a healthy cluster", func() (err error) {
		leader, err = s.healthy()
		return err
	})
	for _, h := range s.hosts {
		h.reverted = false
	}
	return leader
}

// expectRecovery ends all faults. Commits must resume within the limit, and the cluster must become
// healthy by itself, with every acknowledged commit.
func (s *site) expectRecovery() {
	s.t.Helper()
	s.heal()
	s.expectCommits(s.clients, 0)
	s.awaitHealthy()
	for _, h := range s.replicas() {
		testutil.Must(s.t, h.audit())
	}
}
