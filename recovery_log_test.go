package raidstorage

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

func (m *scriptedMirror) discoverSources() *logReader {
	r := newLogReader(m.Mirror, "target")
	mustScript(m.t, r.Discover(m.t.Context()))
	return r
}

// wantResyncOfSecond checks what a resync gets from b1 for transaction 2.
func (m *scriptedMirror) wantResyncOfSecond(r *logReader, want string) {
	m.t.Helper()
	if got := scriptOf(r.Log(m.t.Context(), m.session(0), scriptTID(1), scriptTID(2))); got != want {
		m.t.Errorf("the resync copies %q, want %q", got, want)
	}
}

func markUnpacked(e *roster.Entry) { e.Unpacked = true }

// A version that is copied without the mark gets a valid checksum, so it must be intact and complete (rule V16).
func TestResyncReplacesDamageOnlyByACompleteIntactVersion(t *testing.T) {
	t.Parallel()
	const damaged, packed = "1 0=root, 2! 1=x 2=y, 3", "1p 0=root, 2p! 1=x, 3"
	for name, c := range map[string]struct {
		logs          []string
		archive, want string
	}{
		"an intact backend":         {[]string{damaged, "1 0=root, 2 1=a 2=b, 3"}, "", "2 1=a 2=b"},
		"a damaged backend":         {[]string{damaged, "1 0=root, 2! 1=z 2=z, 3"}, "2 1=a 2=b", "2 1=a 2=b"},
		"a backend packed further":  {[]string{"1p 0=root, 2p! 1=x 2=y, 3 2=c", "1p 0=root, 2p 1=a, 3p 2=c"}, "", "2p! 1=x 2=y"},
		"a damaged backup":          {[]string{damaged}, "2! 1=z 2=z", "2! 1=x 2=y"},
		"a backup packed further":   {[]string{damaged}, "2p 1=a", "2! 1=x 2=y"},
		"a backup packed alike":     {[]string{packed}, "2p 1=a", "2p 1=a"},
		"a backup before the pack":  {[]string{packed}, "2 1=a 2=removed", "2p 1=a"},
		"the damage is in an oid":   {[]string{"1p 0=root, 2p! 4=, 3"}, "2 1=", "2p! 4="},
		"the oid is another record": {[]string{packed}, "2 1=longer 2=a", "2p! 1=x"},
		"the logs must end alike":   {[]string{"1 0=root, 2! 1=x"}, "2 1=a", "2! 1=x"},
	} {
		onScripts(t, name, 2, c.logs, func(t *testing.T, m *scriptedMirror) {
			last, _ := m.disks[0].LastTID(t.Context())
			m.advance(last)
			m.archive.write(c.archive)
			m.wantResyncOfSecond(m.discoverSources(), c.want)
		})
	}
}

func TestResyncBridgesABadSectorOnlyWithWhatItHasHeld(t *testing.T) {
	t.Parallel()
	const plain, packed = "1 0=root, 2 1=a 2=b, 3", "1p 0=root, 2p 1=a 2=b, 3"
	stepBack := func(_ TID, txn *Transaction) error { txn.StepsBack = true; return nil }
	for name, c := range map[string]struct {
		log, archive, want string
		prepare            func(*scriptedMirror)
	}{
		"an intact backup":           {plain, "2 1=a 2=b", "2 1=a 2=b", nil},
		"a damaged backup":           {plain, "2! 1=a 2=x", "2! 1=a 2=x", nil},
		"a backup before the pack":   {packed, "2 1=a 2=b 5=removed 6=", "2p 1=a 2=b", nil},
		"a backup packed alike":      {packed, "2p 1=a 2=b", "2p 1=a 2=b", nil},
		"a backup packed further":    {plain, "2p 1=a", "error", nil},
		"a pack that b1 has missed":  {packed, "2p 1=a", "error", func(m *scriptedMirror) { m.editEntry(0, markUnpacked) }},
		"a backup that ends earlier": {plain, "1 0=root", "error", nil},
		"another history's object":   {plain, "2 5=other", "error", nil},
		"another history's revision": {packed, "2 0=other 1=a", "error", nil},
		"another history's deletion": {plain, "2 0=", "error", nil},
		"tids that step back": {plain, "2 1=a 2=b", "error", func(m *scriptedMirror) {
			m.archive.set(func(b *diskBehavior) { b.onTxn = stepBack })
		}},
	} {
		onScripts(t, name, 3, []string{c.log}, func(t *testing.T, m *scriptedMirror) {
			if m.archive.write(c.archive); c.prepare != nil {
				c.prepare(m)
			}
			r := m.discoverSources()
			m.disks[0].failAt(2, errScriptedSector)
			m.wantResyncOfSecond(r, c.want)
		})
	}
}

// A backend has the blobs and the present state of the transaction, which a backup may lack.
func TestResyncTakesNothingFromABackupWhileABackendMayHaveIt(t *testing.T) {
	t.Parallel()
	const log = "1 0=root, 2 1=a, 3"
	for name, c := range map[string]struct {
		logs []string
		err  error
	}{
		"an outage":      {[]string{log}, errScriptedOutage},
		"another source": {[]string{log, log}, errScriptedSector},
	} {
		onScripts(t, name, 3, c.logs, func(t *testing.T, m *scriptedMirror) {
			m.archive.write("2! 1=x")
			r := m.discoverSources()
			m.disks[0].failAt(2, c.err)
			m.wantResyncOfSecond(r, "error")
		})
	}
}

// The recorded pack time says nothing about a backend that has missed that pack.
func TestResyncDoesNotGuessHowFarAnUnpackedSourceWasPacked(t *testing.T) {
	onScripts(t, "bad sector", 2, []string{"1p 0=root, 2"}, func(t *testing.T, m *scriptedMirror) {
		m.editEntry(0, markUnpacked)
		m.disks[0].failAt(1, errScriptedSector)
		if err := newLogReader(m.Mirror, "target").Discover(t.Context()); err == nil {
			t.Error("b1 was accepted as a source")
		}
	})
}

// A record from one source, followed by the log of one that has packed away its deletion, would resurrect the object.
func TestByteCopyUsesOnlySourcesThatWerePackedAlike(t *testing.T) {
	const unpacked, packed = "1 0=root 1=a, 2 1=", "1p 0=root, 2p"
	onScripts(t, "three sources", 2, []string{unpacked, packed, packed}, func(t *testing.T, m *scriptedMirror) {
		m.editEntry(0, markUnpacked)
		r := m.discoverSources()
		_, err := r.Next()
		mustScript(t, err)
		if all := r.All(); !slices.Equal(all, []*session{m.session(1), m.session(2)}) {
			t.Errorf("there are %d sources, want b2 and b3", len(all))
		}
	})
}
