package raidstorage

import (
	"context"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
)

// Rule V16: a client would write wrong data back with its next change.
func TestLoadsReturnNoKnownDamageThatAnotherBackendLacks(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		logs     []string
		damaged  []int // the transaction of each backend, or 0
		optional bool
		want     string
	}{
		"each backend has some damage": {[]string{"1 1=x, 2 2=b", "1 1=y, 2 2=b", "1 1=a, 2 2=x"}, []int{1, 1, 2}, false, "a"},
		"an undo reuses it":            {[]string{"1 1=x, 2 1=x", "1 1=a, 2 1=a"}, []int{1, 0}, false, "a"},
		"a read-ahead of that undo":    {[]string{"1 1=x, 2 1=x", "1 1=a, 2 1=a"}, []int{1, 0}, true, "a"},
		"a read-ahead without a copy":  {[]string{"1 1=x, 2", "1 1=x, 2"}, []int{1, 1}, true, ""},
		"an older revision is no copy": {[]string{"1 1=old, 2 1=x", "1 1=old, 2"}, []int{2, 1}, false, "x"},
	} {
		onScripts(t, name, 2, c.logs, func(t *testing.T, m *scriptedMirror) {
			for i, n := range c.damaged {
				if n != 0 {
					m.damage.AddTransaction(m.disks[i].Name(), scriptTID(n))
				}
			}
			ctx := t.Context()
			if c.optional {
				ctx = loadhint.Optional(ctx)
			}
			if rev, err := m.LoadBefore(ctx, 1, MaxTID); scriptText(rev.Data) != c.want {
				t.Errorf("got %q (%v), want %q", scriptText(rev.Data), err, c.want)
			}
		})
	}
}

// Rules R1 and R2: b2 answers for b1, without showing the unacknowledged transaction 3.
func TestBackendWhoseLogLacksARevisionIsFoundByALoad(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		lossy, intact string
		next          TID
	}{
		"the current one": {"1, 2", "1 1=a, 2, 3 1=c", 0},
		"an old one":      {"1, 2 1=b", "1 1=a, 2 1=b", scriptTID(2)},
	} {
		onScripts(t, name, 2, []string{c.lossy, c.intact}, func(t *testing.T, m *scriptedMirror) {
			if rev, err := m.LoadBefore(t.Context(), 1, scriptTID(2)); scriptText(rev.Data) != "a" || rev.Next != c.next {
				t.Errorf("got %q until %v (%v), want \"a\" until %v", scriptText(rev.Data), rev.Next, err, c.next)
			}
			m.wantInSync("b2")
		})
	}
}

// Rule R1.
func TestReadAheadShowsNoUnacknowledgedEnd(t *testing.T) {
	onScripts(t, "one backend", 1, []string{"1 1=a, 2 1=b"}, func(t *testing.T, m *scriptedMirror) {
		if rev, err := m.LoadBefore(loadhint.Optional(t.Context()), 1, MaxTID); scriptText(rev.Data) != "a" || rev.Next != 0 {
			t.Errorf("got %q until %v (%v)", scriptText(rev.Data), rev.Next, err)
		}
	})
}

// Rule E2: a view trusts an unchanged stamp, although its next read may go to the backend that was packed further.
func TestUnevenlyPackedMirrorHasNoPackStamp(t *testing.T) {
	onScripts(t, "two backends", 1, []string{"1 1=a", "1 1=a"}, func(t *testing.T, m *scriptedMirror) {
		before := m.packStamp()
		if m.editEntry(0, markUnpacked); before == 0 || m.packStamp() != 0 {
			t.Errorf("the stamp has changed from %v to %v, want 0", before, m.packStamp())
		}
	})
}

func TestMirrorHasNoPackStampIfAPackOfOneBackendCouldGoUnnoticed(t *testing.T) {
	onScripts(t, "two backends", 1, []string{"1 1=a", "1 1=a"}, func(t *testing.T, m *scriptedMirror) {
		txlink.Set(m.disks[1], txlink.Hooks{Stamp: func() txlink.Stamp { return 0 }})
		if stamp := m.packStamp(); stamp != 0 {
			t.Errorf("the stamp is %v", stamp)
		}
	})
}

// A pack removes records, so a packed transaction cannot stand in for a reader that needs all of them.
func TestIterationDoesNotContinueWithWhatAPackHasLeft(t *testing.T) {
	t.Parallel()
	const whole, packed = "1 1=a 2=b 3=c", "1p 1=a 3=c"
	type log = func(*scriptedMirror, context.Context) string
	var (
		plain    log = func(m *scriptedMirror, ctx context.Context) string { return scriptOf(m.Iterate(ctx, 0, MaxTID)) }
		verified log = func(m *scriptedMirror, ctx context.Context) string {
			return scriptOf(m.IterateVerified(ctx, 0, MaxTID))
		}
	)
	for name, c := range map[string]struct {
		first, second string
		fails         int // the number of records that b1 yields
		read          log
		want          string
	}{
		"a client":                   {whole, whole, 1, plain, whole},
		"a client after a pack":      {whole, packed, 1, plain, "1 1=a error"},
		"a client after a removal":   {whole, "2p", 1, plain, "1 1=a error"},
		"a backup":                   {whole, whole, 1, verified, whole},
		"a backup after a pack":      {whole, packed, 1, verified, "1 1=a error"},
		"a backup of a packed log":   {"1p 2=b 3=c", whole, 1, verified, "1p 2=b error"},
		"a damaged transaction":      {"1! 1=x 2=b 3=c", whole, 3, plain, whole},
		"a damaged one after a pack": {"1! 1=x 2=b 3=c", packed, 3, plain, "1! 1=x 2=b 3=c"},
	} {
		onScripts(t, name, 1, []string{c.first, c.second}, func(t *testing.T, m *scriptedMirror) {
			m.disks[0].set(func(b *diskBehavior) {
				b.onTxn = func(_ TID, txn *Transaction) error { failRecords(txn, c.fails); return nil }
			})
			if got := c.read(m, t.Context()); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// Rule B9: a backup takes a damaged version only if no backend may have an intact one.
func TestSalvageYieldsNothingWhileAnIntactCopyMayExist(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		second string
		err    error
		want   string
	}{
		"the other is intact":       {"1 1=a", nil, ""},
		"the other does not answer": {"1 1=a", errScriptedOutage, ""},
		"the other is unreadable":   {"1 1=a", errScriptedSector, "1! 1=x"},
	} {
		onScripts(t, name, 1, []string{"1! 1=x", c.second}, func(t *testing.T, m *scriptedMirror) {
			m.disks[1].failAt(1, c.err)
			if got := scriptOf(healthMonitor{m: m.Mirror}.Salvage(t.Context(), 0, MaxTID)); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
