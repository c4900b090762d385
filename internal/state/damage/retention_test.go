package damage_test

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/state/damage"
)

func TestSweepLeavesTheDamageOfOtherBackends(t *testing.T) {
	l := damage.NewList(func() {})
	l.Add(lostBlob(1))
	l.Sweep("b", damage.Always, damage.Blob)
	wantMessage(t, l, "no intact copy was found")
}

func TestSweepLeavesUnlistedDamageThatWasMetAgain(t *testing.T) {
	l := damage.NewList(func() {})
	for oid := range damage.MaxPlaces {
		l.Add(lostBlob(oid))
	}
	epoch := l.Begin()
	l.Add(lostBlob(damage.MaxPlaces))
	l.Sweep("a", epoch, damage.Blob)
	wantMessage(t, l, "places that have not been checked again")
}

func TestTransactionStaysListedUntilEveryBackendWasReread(t *testing.T) {
	l := damage.NewList(func() {})
	l.AddTransaction("a", 5)
	for _, complete := range []bool{false, true} {
		if l.Reread(5, nil, complete); (len(l.Transactions().TIDs()) == 0) != complete {
			t.Errorf("all were reread: %v; listed: %v", complete, l.Transactions().TIDs())
		}
	}
}

// unsteadyNotebook fails the first write.
type unsteadyNotebook struct {
	notes     map[string]json.RawMessage
	hasFailed bool
}

func (b *unsteadyNotebook) ReadNote(_ context.Context, name string) (json.RawMessage, error) {
	return b.notes[name], nil
}

func (b *unsteadyNotebook) WriteNote(_ context.Context, name string, note json.RawMessage) error {
	if !b.hasFailed {
		b.hasFailed = true
		return errors.New("no space left")
	}
	b.notes[name] = note
	return nil
}

func TestDamageOutlastsARestartAfterAFailedSave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		book := &unsteadyNotebook{notes: make(map[string]json.RawMessage)}
		start := func() (*damage.List, *damage.Saver) {
			l := damage.NewList(func() {})
			s := damage.NewSaver(l, damage.SaverConfig{Timeout: func() time.Duration { return time.Second }, Logger: slog.New(slog.DiscardHandler)})
			s.Load(t.Context(), book, []string{"a"})
			return l, s
		}
		l, saver := start()
		l.Add(lostBlob(1))
		saver.Changed()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		saver.Run(ctx, book)
		l, _ = start()
		wantMessage(t, l, "no intact copy was found")
	})
}
