package mirrortests

import (
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
)

func TestWarningsAreKeyedByKindAndBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		idle(time.Minute)
		events := m.Watch(t.Context())
		m.SetWarning(raidstorage.Warning{Kind: "slow", Backend: "b1", Message: "slow"})
		m.SetWarning(raidstorage.Warning{Kind: "slow", Backend: "b2", Message: "slow"})
		since := m.Status().Warnings[0].Since
		idle(time.Minute)
		m.SetWarning(raidstorage.Warning{Kind: "slow", Backend: "b1", Message: "slower", Hint: "replace it"})
		m.ClearWarning("slow", "b2")
		m.ClearWarning("slow", "")

		want := []raidstorage.Warning{{Kind: "slow", Backend: "b1", Message: "slower", Hint: "replace it", Since: since}}
		if got := m.Status().Warnings; since.IsZero() || !slices.Equal(got, want) {
			t.Errorf("warnings are %+v, want %+v", got, want)
		}
		var got []string
		for len(events) > 0 {
			got = append(got, (<-events).String())
		}
		if want := []string{"warning: backend b1: slow", "warning: backend b2: slow", "warning cleared: backend b2: slow"}; !slices.Equal(got, want) {
			t.Errorf("events are %q, want %q", got, want)
		}
	})
}

func TestWarningsLeaveWithTheirBackend(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		m.SetWarning(raidstorage.Warning{Kind: "slow", Backend: "b3", Message: "slow"})
		change := m.Settings()
		change.Backends = change.Backends[:2]
		if err := m.Change(t.Context(), change); err != nil {
			t.Fatal(err)
		}
		m.SetWarning(raidstorage.Warning{Kind: "late", Backend: "b3", Message: "late"})
		if got := m.Status().Warnings; len(got) > 0 {
			t.Errorf("warnings are %v", got)
		}
	})
}

// With two backends there is no majority, so both stay in sync and the mirror is optimal.
func TestBackendsThatDifferRaiseAWarning(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	d.settle()
	check := func(want bool) {
		t.Helper()
		got := m.Status().Warnings
		if raised := len(got) == 1 && got[0].Kind == raidstorage.WarningDamage; raised != want {
			t.Errorf("warnings are %v, want a warning of damage: %v", got, want)
		}
	}
	for _, step := range []struct {
		content string
		differs bool
	}{{"something else", true}, {"what the blob holds", false}, {"something else", true}} {
		d.rewriteBlob(1, step.content)
		verify(t, m, raidstorage.VerifyOptions{Blobs: true})
		check(step.differs)
	}
	d.disable("b2")
	check(false)
}
