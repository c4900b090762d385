package compat

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestStoredDamage opens a mirror in which a release has copied two damaged transactions from a and b to c, with damage
// marks, and has accepted the first. The list in the state directory must raise the warning for the second.
func TestStoredDamage(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeDamage(t, filepath.Join(dir, "damage"))
	}
	for _, fixture := range released(t, "damage") {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			dir := t.TempDir()
			testutil.Must(t, os.CopyFS(dir, os.DirFS(fixture)))
			m := openStored(t, dir)
			defer closeStored(t, m)
			eventually(t, "the warning", func() bool { return warnsOfDamage(m) })
			same(t, "the mirror", contents(t, m), listing(t, fixture+"/contents.txt"))
			same(t, "the damage", damagedTIDs(t, m, raidstorage.VerifyOptions{KeepAll: true}), listing(t, fixture+"/damaged.txt"))

			damagedTIDs(t, m, raidstorage.VerifyOptions{AcceptDamage: true})
			if left := damagedTIDs(t, m, raidstorage.VerifyOptions{KeepAll: true}); len(left) > 0 {
				t.Errorf("accepted, and still damaged: %v", left)
			}
			eventually(t, "the end of the warning", func() bool { return !warnsOfDamage(m) })
		})
	}
}

func warnsOfDamage(m *raidstorage.Mirror) bool {
	return slices.ContainsFunc(m.Status().Warnings, func(w raidstorage.Warning) bool { return w.Kind == "damage-found" })
}

// damagedTIDs verifies m, and returns the transactions that have findings.
func damagedTIDs(t *testing.T, m *raidstorage.Mirror, opts raidstorage.VerifyOptions) (tids []string) {
	t.Helper()
	report, err := m.Verify(t.Context(), opts)
	testutil.Must(t, err)
	for _, f := range report.Listed {
		tids = append(tids, f.TID.String())
	}
	return slices.Compact(slices.Sorted(slices.Values(tids)))
}

// flipBit damages the first occurrence of text in a file.
func flipBit(t *testing.T, path, text string) {
	t.Helper()
	data, err := os.ReadFile(path)
	testutil.Must(t, err)
	data[bytes.Index(data, []byte(text))] ^= 1
	testutil.Must(t, os.Chmod(path, 0o600)) // blobs are read-only
	testutil.Must(t, os.WriteFile(path, data, 0o600))
}

// makeDamage writes the files that TestStoredDamage describes.
func makeDamage(t *testing.T, to string) {
	t.Helper()
	ctx, dir := t.Context(), t.TempDir()
	for _, name := range []string{"a", "b", "c"} {
		testutil.Must(t, os.Mkdir(filepath.Join(dir, name), 0o755))
	}
	m := openStored(t, dir)
	// damage commits without c, changes a byte of that commit in a and b, and resyncs c.
	damage := func(text string) raidstorage.TID {
		testutil.Must(t, m.Disable(ctx, "c", ""))
		tid := storagetest.Commit(t, m, map[raidstorage.OID]string{0: storagetest.Pickled(text)})
		storagetest.Commit(t, m, map[raidstorage.OID]string{0: storagetest.Pickled("intact")})
		closeStored(t, m)
		flipBit(t, dir+"/a/Data.fs", text)
		flipBit(t, dir+"/b/Data.fs", text)
		m = openStored(t, dir)
		testutil.Must(t, m.Recover(ctx, "c"))
		return tid
	}
	damage("accepted")
	damagedTIDs(t, m, raidstorage.VerifyOptions{AcceptDamage: true})
	marked := damage("marked")
	lines := contents(t, m)
	closeStored(t, m)
	saveMirrors(t, to, dir)
	writeListing(t, to+"/contents.txt", lines)
	writeListing(t, to+"/damaged.txt", []string{marked.String()})
}
