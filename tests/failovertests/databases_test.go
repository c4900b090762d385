//go:build interop && linux

package failovertests

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// guestDatabase has no clients, and comes and goes. The clients of the others must keep the contract meanwhile.
const guestDatabase = "guest"

// guestPlan is when a history adds or removes the guest database.
type guestPlan int

const (
	noGuest guestPlan = iota
	guestAmongFaults
	guestWhileLeaderIsLost
	guestPlans
)

// setGuest installs a file with or without the guest database on all hosts, also on those that are down.
func (s *site) setGuest(present bool) (err error) {
	s.step("install a file with the guest database: %t", present)
	s.hasGuest = present
	for _, h := range s.hosts {
		err = errors.Join(err, h.installFile())
	}
	return err
}

// installFile overwrites the host's file in place, which works on a full disk.
func (h *host) installFile() error {
	text := h.site.config
	if h.site.hasGuest {
		text += h.site.guestSection
	}
	file, err := os.OpenFile(filepath.Join(h.disk.Dir, "zeoraid.conf"), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = file.WriteString(text + strings.Repeat("\n", len(h.site.config+h.site.guestSection)-len(text)))
	return errors.Join(err, file.Close())
}

func servesGuest(st status) bool {
	return slices.ContainsFunc(st.Mirrors, func(m admin.Mirror) bool { return m.Name == guestDatabase })
}

// completeChange repeats the reload until the leader has the databases of the files.
func (s *site) completeChange() {
	s.await(recoveryTimeout, "the databases of the files", func() error {
		leader, st := s.leader()
		if leader == nil {
			return errors.New("no host leads")
		}
		if servesGuest(st) == s.hasGuest {
			return nil
		}
		_, err := leader.command("reload")
		return errors.Join(err, errors.New("the leader had other databases"))
	})
}

// toggleGuest adds or removes the guest database despite earlier faults. After a refusal, it takes the edit back.
func (h *history) toggleGuest() {
	leader, _ := h.leader()
	if leader == nil {
		return
	}
	testutil.Must(h.t, h.setGuest(!h.hasGuest))
	out, err := leader.command("reload")
	h.step("reload on %s: %s", leader, out)
	if _, st := h.leader(); err != nil && servesGuest(st) != h.hasGuest {
		testutil.Must(h.t, h.setGuest(!h.hasGuest))
	}
}

// interruptChange begins to add or remove the guest database, and returns at a random step of that.
func (h *history) interruptChange(leader *host, random *rand.Rand) (stop func()) {
	testutil.Must(h.t, h.setGuest(!h.hasGuest))
	stop = background.Go(h.t.Context(), func(ctx context.Context) {
		_, _ = h.zeoraidUntil(ctx, leader.commandLine("reload")...) // it gets no result
	})
	testutil.Must(h.t, backoff.Sleep(h.t.Context(), time.Duration(random.IntN(800))*time.Millisecond))
	return stop
}
