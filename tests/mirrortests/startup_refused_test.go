package mirrortests

// These tests check that a refused start reports how to restore service.

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// wantLines expects Open to be refused, and checks that each text appears on a line of its own.
func (w *world) wantLines(what string, want ...string) {
	w.T.Helper()
	e := w.refused(what)
	if e == nil {
		return
	}
	lines := e.Lines()
	for _, line := range lines {
		if strings.Contains(line, "\n") || len(line) > 400 {
			w.T.Errorf("%s: a line is %q", what, line)
		}
	}
	for i, text := range want {
		if i >= len(lines) || !strings.Contains(lines[i], text) {
			w.T.Errorf("%s: line %d does not contain %q:\n%s", what, i, text, strings.Join(lines, "\n"))
		}
	}
	if text := e.Error(); strings.Contains(text, "\n") || !strings.Contains(text, want[1]) {
		w.T.Errorf("%s: in one line it is %q", what, text)
	}
}

func TestRefusedStartIncludesAHint(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		if err := m.Disable(t.Context(), "b1", "maintenance"); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 1, "two")
		m.Close()
		w.SetDown(true, "b2")
		w.wantLines("the whole one is away", "0 backends in sync, 1 needed", "b1 holds 1 transaction, the last from 2000-01-01 00:00:00.", mirrorfixture.ErrDown.Error(),
			"Clients have seen transactions up to at least 2000-01-01 00:00:00.", "start once with -force b1", "saved in a file next to their storage")
		// A start that follows the advice does not wait for the unreachable backend.
		w.Config.Force = []string{"b1"}
		begun := time.Now()
		mirrorfixture.WantData(t, w.Start(), 1, "one")
		if took := time.Since(begun); took > time.Second { // simulated time
			t.Errorf("the forced start took %v", took)
		}
	})
}

// Among replicas with equal tails, the error does not recommend one that is known to be worse.
func TestRefusedStartNamesTheBestCopy(t *testing.T) {
	t.Parallel()
	for what, change := range map[string]func(*raidstorage.Membership){
		"b1 is damaged":         func(r *raidstorage.Membership) { r.InSync, r.Damaged = []string{"b3"}, []string{"b1"} },
		"b1 is not in sync":     func(r *raidstorage.Membership) { r.InSync = []string{"b2", "b3"} },
		"b1 is another storage": func(r *raidstorage.Membership) { r.Identities = map[string]string{"b1": "elsewhere"} },
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.StartQuorum = 3
				w.Config.Backends[0].Identity = "here"
				m := w.Start()
				w.MustCommit(m, 1, "x")
				m.Close()
				next := w.Record()
				next.Epoch++
				change(&next)
				if err := w.Register.CompareAndSet(t.Context(), next); err != nil {
					t.Fatal(err)
				}
				w.SetDown(true, "b3")
				if e := w.refused(what); e != nil && !strings.Contains(e.Hint, "-force b2 ") {
					t.Errorf("the hint is %q", e.Hint)
				}
			})
		})
	}
}
