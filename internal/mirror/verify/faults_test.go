package verify_test

import (
	"context"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestVerificationForgetsOnlyTheDamageThatItHasCovered(t *testing.T) {
	t.Parallel()
	kinds := []damage.Kind{damage.Record, damage.Contents, damage.Block, damage.Blob}
	blobs := verify.Options{Blobs: true}
	for name, c := range map[string]struct {
		script      string
		opts        verify.Options
		interrupted bool
		left        string
	}{
		"complete":          {script: "good | good", opts: blobs},
		"without blobs":     {script: "good | good", left: "contents blob"},
		"resumed":           {script: "good | good", opts: verify.Options{Blobs: true, Resumed: true}, left: "block blob"},
		"partly unreadable": {script: "good unscanned | good", opts: blobs, left: "record contents block blob"},
		"interrupted":       {script: "good | good", opts: blobs, interrupted: true, left: "record contents block blob"},
		"of other backends": {script: "good absent | good", opts: blobs, left: "block blob"},
	} {
		m := newScripted(t, c.script)
		for _, kind := range kinds {
			m.known.Add(damage.Entry{Backend: "a", Place: damage.Place{Kind: kind}})
		}
		ctx, cancel := context.WithCancel(t.Context())
		if c.interrupted {
			c.opts.Progress = func(verify.Report) { cancel() }
		}
		_, err := m.Run(ctx, c.opts, verify.Report{})
		if cancel(); (err != nil) != c.interrupted {
			t.Errorf("%s: %v", name, err)
		}
		var left []string
		for _, e := range m.known.Entries(kinds...) {
			left = append(left, string(e.Kind))
		}
		wantStrings(t, name, left, strings.Fields(c.left)...)
	}
}

func TestKnownDifferenceEndsOnlyIfAComparisonShowsIt(t *testing.T) {
	t.Parallel()
	for script, stays := range map[string]bool{
		"good | good":                 false,
		"good | evil":                 true,
		"good | evil absent":          true,
		"good | evil broken":          true,
		"evil absent | good | good":   true,
		"good corrupt | evil corrupt": true,
		"good | evil corrupt":         true,
	} {
		for later := range storage.TID(2) {
			m := newScripted(t, script)
			m.last += later
			m.known.Add(damage.Entry{Backend: "a", Place: damage.Place{Kind: damage.Record, OID: scriptedOID, TID: scriptedTID}, InLog: true})
			if m.RecheckDifferences(t.Context()); m.known.Has("a", damage.Record) != stays {
				t.Errorf("%s, with %d later transactions: the difference is listed: %v", script, uint64(later), !stays)
			}
		}
	}
}

func TestKnownFaultEndsOnlyIfItsPlaceIsRereadIntact(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		script      string
		blob, stays bool
	}{
		{script: "good"},
		{script: "good corrupt", stays: true},
		{script: "-", stays: true}, // the tid itself may be damaged
		{script: "good absent | good", stays: true},
		{script: "blob=good", blob: true},
		{script: "blob=", blob: true},
		{script: "blob=evil corrupt", blob: true, stays: true},
	} {
		m := newScripted(t, c.script)
		m.NoteFault("a", heal.Fault{Blob: c.blob, OID: scriptedOID, TID: scriptedTID, Outcome: heal.Lost})
		if m.RecheckFaults(t.Context(), m.known.Begin()); m.known.Has("a", damage.Block, damage.Blob) != c.stays {
			t.Errorf("%s: the fault is listed: %v", c.script, !c.stays)
		}
	}
}

func TestRepairOfARecordCuresOnlyABlockThatItExplains(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		script           string
		readError, stays bool
	}{
		{script: "evil | good | good"},
		{script: "evil | good | good", readError: true, stays: true},
		{script: "evil extended | good | good", stays: true},
	} {
		m := newScripted(t, c.script)
		meet := sync.OnceFunc(func() { m.NoteFault("a", heal.Fault{Outcome: heal.Lost, ReadError: c.readError}) })
		m.run(verify.Options{Repair: true, Progress: func(verify.Report) { meet() }})
		if m.known.Has("a", damage.Block) != c.stays {
			t.Errorf("%+v: the block is listed: %v", c, !c.stays)
		}
	}
}

func TestUnlistedTransactionsAreForgottenOnlyIfNoDamageIsLeft(t *testing.T) {
	t.Parallel()
	for script, stays := range map[string]bool{"good | good": false, "evil wrong | evil wrong": true} {
		m := newScripted(t, script)
		m.check(m.known.LoadTransactions([]byte(`{"more": true}`)))
		if m.run(verify.Options{}); m.known.Transactions().More != stays {
			t.Errorf("%s: there may be further damage: %v", script, !stays)
		}
	}
}
