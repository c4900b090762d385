package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Opening a pipe would block until it has a writer.
func TestFSCommandsRejectPathsThatAreNotRegularFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	pipe := filepath.Join(dir, "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	fresh := filepath.Join(dir, "fresh")
	for _, c := range []struct{ path, text, hint string }{{pipe, "not a regular file", "specify a Data.fs"}, {dir, "a directory", filepath.Join(dir, "Data.fs")}} {
		for _, args := range [][]string{{"fs", "check", c.path}, {"fs", "dump", c.path}, {"fs", "recover", c.path, fresh}} {
			status, out, errs := runCommand(t, args...)
			if status != 3 || out != "" || !strings.Contains(errs, c.text) || !strings.Contains(errs, "hint: ") || !strings.Contains(errs, c.hint) {
				t.Errorf("%v: status %d\n%s%s", args, status, out, errs)
			}
		}
	}
}

// TestCheckOfAFileInUseNeedsTheLiveFlag checks, without -live, a file that is being written.
func TestCheckOfAFileInUseNeedsTheLiveFlag(t *testing.T) {
	t.Parallel()
	file := intactFile(t)
	info, err := os.Stat(file)
	if err == nil {
		err = errors.Join(os.Truncate(file, info.Size()-8), os.Remove(file+".index")) // the index is written later
	}
	if err != nil {
		t.Fatal(err)
	}
	if status, _, errs := runCommand(t, "fs", "check", file); status != 2 || !strings.Contains(errs, "hint: ") || !strings.Contains(errs, "-live") {
		t.Errorf("status %d: %s", status, errs)
	}
	if status, out, errs := runCommand(t, "fs", "check", "-live", file); status != 0 || errs != "" {
		t.Errorf("with -live: status %d\n%s%s", status, out, errs)
	}
}

// Neither an existing file nor the target of a link is overwritten.
func TestRecoverOverwritesNothing(t *testing.T) {
	t.Parallel()
	file, other := intactFile(t), intactFile(t)
	before, err := os.ReadFile(other)
	if err != nil {
		t.Fatal(err)
	}
	link := filepath.Join(t.TempDir(), "link")
	dangling := filepath.Join(t.TempDir(), "dangling")
	for from, to := range map[string]string{link: other, dangling: filepath.Join(t.TempDir(), "none")} {
		if err := os.Symlink(to, from); err != nil {
			t.Fatal(err)
		}
	}
	for _, fresh := range []string{other, link, dangling, file} {
		if status, out, errs := runCommand(t, "fs", "recover", file, fresh); status != 3 || !strings.Contains(errs, "never overwritten") {
			t.Errorf("status %d\n%s%s", status, out, errs)
		}
	}
	if after, err := os.ReadFile(other); err != nil || !bytes.Equal(after, before) {
		t.Errorf("the file has changed: %v", err)
	}
}

// Class names come from pickles, so they must be escaped.
func TestDumpShowsClassesAsText(t *testing.T) {
	t.Parallel()
	forged := "\x80\x04X\x07\x00\x00\x00\x1b[2J\nxyX\x03\x00\x00\x00a\nb\x93.\x80\x04N."
	file := database(t, forged)
	status, out, errs := runCommand(t, "fs", "dump", file)
	if status != 0 || errs != "" || strings.Count(out, "\n") != 2 || strings.Contains(out, "\x1b") {
		t.Errorf("status %d\n%q%s", status, out, errs)
	}
}

// No additional users can read a copy, whatever the umask is. The original's directory may be what keeps them out.
func TestCopyKeepsTheModeOnlyBesideTheOriginal(t *testing.T) {
	t.Parallel()
	file, blobDir := blobs(t)
	home, elsewhere := filepath.Dir(file), t.TempDir()
	homeLink, fileLink := filepath.Join(elsewhere, "home"), filepath.Join(elsewhere, "link.fs")
	testutil.Must(t, errors.Join(os.Chmod(file, 0o664), os.Chmod(blobDir, 0o775), os.Symlink(home, homeLink), os.Symlink(file, fileLink)))
	for _, c := range []struct {
		name, original, dir string
		file, blobs         os.FileMode
	}{
		{"beside", file, home, 0o664, 0o775},
		{"beside through a link", file, homeLink, 0o664, 0o775},
		{"elsewhere", file, elsewhere, 0o600, 0o700},
		{"beside a link to the original", fileLink, elsewhere, 0o600, 0o700},
	} {
		fresh := filepath.Join(c.dir, c.name)
		runExpecting(t, exitClean, "", "fs", "recover", "-blob-dir", blobDir+"/", "-fresh-blob-dir", fresh+".blobs/", c.original, fresh+".fs")
		runExpecting(t, exitClean, "", "fs", "rechecksum", c.original, fresh+".new")
		for suffix, want := range map[string]os.FileMode{".fs": c.file, ".new": c.file, ".blobs": c.blobs} {
			info, err := os.Stat(fresh + suffix)
			testutil.Must(t, err)
			if got := info.Mode().Perm(); got != want {
				t.Errorf("%s: the copy %s has mode %v, want %v", c.name, suffix, got, want)
			}
		}
	}
}

// database makes a FileStorage of two transactions, and returns its path.
func database(t testing.TB, data ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	clock := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{
		Durability: filestorage.NoSync, Clock: func() time.Time { return clock },
	})
	if err != nil {
		t.Fatal(err)
	}
	for i, d := range data {
		txn, err := s.Begin(t.Context(), raidstorage.Meta{User: []byte("jim")})
		if err != nil {
			t.Fatal(err)
		}
		if err := txn.Store(t.Context(), raidstorage.OID(i), 0, []byte(d)); err != nil {
			t.Fatal(err)
		}
		if _, err := txn.Vote(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := txn.Finish(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return path
}

const pickled = "\x80\x03cx\nY\nq\x00.\x80\x03N."

func intactFile(t testing.TB) string { return database(t, pickled, pickled) }

// damagedFile returns a file whose first transaction has an unknown status.
func damagedFile(t testing.TB) string {
	t.Helper()
	path := intactFile(t)
	b, err := os.ReadFile(path)
	if err == nil {
		b[4+16] = 'x'
		err = os.WriteFile(path, b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return path
}

func TestCheck(t *testing.T) {
	t.Parallel()
	file := intactFile(t)
	status, out, err := runCommand(t, "fs", "check", file)
	want(t, status, out, err, file, 0, "FILE: 2 transactions, 2 records, 2 objects, 184 bytes: clean\n", "")

	file = damagedFile(t)
	status, out, err = runCommand(t, "fs", "check", file)
	want(t, status, out, err, file, 2, "FILE: status at 4 (90 bytes), tid 0405ed5815555555: transaction status is 'x'\n"+
		"FILE: 2 transactions, 2 records, 2 objects, 184 bytes: 1 finding\n", "")

	status, out, err = runCommand(t, "fs", "check", "-json", file)
	want(t, status, out, err, file, 2, `{"type":"finding","file":"FILE","kind":"status","offset":4,"length":90,"tid":"0405ed5815555555","text":"transaction status is 'x'"}`+"\n"+
		`{"type":"report","file":"FILE","size":184,"transactions":2,"records":2,"objects":2,"findings":1,"lost_bytes":0}`+"\n", "")

	file = database(t, "no pickle")
	if status, out, _ := runCommand(t, "fs", "check", file); status != 2 || !strings.Contains(out, "oid 0000000000000000") {
		t.Errorf("status %d: %s", status, out)
	}
	if status, out, _ := runCommand(t, "fs", "check", "-opaque", file); status != 0 {
		t.Errorf("opaque: status %d: %s", status, out)
	}
}

// The file of a blob record is missing from the blob directory.
func TestCheckLooksForBlobs(t *testing.T) {
	t.Parallel()
	file := database(t, "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N.")
	if status, out, _ := runCommand(t, "fs", "check", file); status != 0 {
		t.Errorf("without -blob-dir: status %d: %s", status, out)
	}
	if status, out, _ := runCommand(t, "fs", "check", file, "-blob-dir", t.TempDir()); status != 2 || !strings.Contains(out, "blob file is missing") {
		t.Errorf("with an empty blob directory: status %d: %s", status, out)
	}
	if status, _, _ := runCommand(t, "fs", "check", "-blob-dir", filepath.Join(t.TempDir(), "none"), file); status != 3 {
		t.Errorf("with a directory that does not exist: status %d, want 3", status)
	}
}

func TestExitStatusCoversAllFiles(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		files []string
		want  int
	}{
		{[]string{intactFile(t), intactFile(t)}, 0},
		{[]string{intactFile(t), "missing"}, 3},
		{[]string{"missing", damagedFile(t), "missing"}, 2},
	} {
		for _, command := range []string{"check", "dump"} {
			if status, out, _ := runCommand(t, append([]string{"fs", command}, c.files...)...); status != c.want {
				t.Errorf("%s %v: status %d, want %d\n%s", command, c.files, status, c.want, out)
			}
		}
	}
}

func TestErrorsHaveHints(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "missing")
	status, out, err := runCommand(t, "fs", "check", file)
	want(t, status, out, err, file, 3, "", "FILE: open FILE: no such file or directory\nhint: check the path\n")
	status, out, _ = runCommand(t, "fs", "check", "-json", file)
	var s jsonFailure
	if err := json.Unmarshal([]byte(out), &s); err != nil || status != 3 || s.Failure.Text == "" || s.Failure.Hint == "" {
		t.Errorf("status %d: %s (%v)", status, out, err)
	}
	fresh := intactFile(t)
	s2, openErr := filestorage.Open(t.Context(), fresh, filestorage.Options{})
	if openErr != nil {
		t.Fatal(openErr)
	}
	defer s2.Close()
	for _, name := range []string{fresh, fresh + ".index"} {
		if err := os.Remove(name); err != nil {
			t.Fatal(err)
		}
	}
	if status, _, err := runCommand(t, "fs", "recover", intactFile(t), fresh); status != 3 || !strings.Contains(err, "hint: stop the process") {
		t.Errorf("a locked file: status %d, %s", status, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var stdout, stderr bytes.Buffer
	if status := run(ctx, []string{"fs", "recover", intactFile(t), fresh + "2"}, &stdout, &stderr); status != 3 || !strings.Contains(stderr.String(), "interrupted") {
		t.Errorf("interrupted: status %d, %s", status, &stderr)
	}
	if status := run(t.Context(), []string{"fs", "dump", intactFile(t)}, brokenWriter{}, &stderr); status != 3 {
		t.Errorf("an output that cannot be written: status %d", status)
	}
}

type brokenWriter struct{}

func (brokenWriter) Write([]byte) (int, error) { return 0, os.ErrClosed }

func TestDump(t *testing.T) {
	t.Parallel()
	file := damagedFile(t)
	status, out, err := runCommand(t, "fs", "dump", file)
	want(t, status, out, err, file, 2, `! status at 4: transaction status is 'x'
transaction 0405ed5815555555 at 4: 2026-01-02T03:04:04.999999996Z, 82 bytes, status 'x', user "jim", description "", extension of 0 bytes
  object 0000000000000000 at 30: 14 bytes, x.Y
transaction 0405ed5815555556 at 94: 2026-01-02T03:04:05.00000001Z, 82 bytes, status ' ', user "jim", description "", extension of 0 bytes
  object 0000000000000001 at 120: 14 bytes, x.Y
`, "")
	status, out, _ = runCommand(t, "fs", "dump", "-json", file)
	for line := range strings.Lines(out) {
		var fields map[string]any
		if err := json.Unmarshal([]byte(line), &fields); err != nil || fields["type"] == "" {
			t.Errorf("%q: %v", line, err)
		}
	}
	if n := strings.Count(out, "\n"); status != 2 || n != 1+4+1 {
		t.Errorf("status %d, %d lines:\n%s", status, n, out)
	}
}

func TestRecover(t *testing.T) {
	t.Parallel()
	file, fresh := damagedFile(t), filepath.Join(t.TempDir(), "Fresh.fs")
	status, out, err := runCommand(t, "fs", "recover", file, fresh)
	out = strings.ReplaceAll(out, fresh, "FRESH")
	want(t, status, out, err, file, 2, "FILE: status at 4 (90 bytes), tid 0405ed5815555555: transaction status is 'x'\n"+
		"FILE: 2 transactions, 2 records copied to FRESH; 1 finding, 0 bytes lost\n", "hint: "+resyncHint+"\n")
	if status, out, _ := runCommand(t, "fs", "check", fresh); status != 0 {
		t.Errorf("the new file: status %d: %s", status, out)
	}
	if status, _, err := runCommand(t, "fs", "recover", file, fresh); status != 3 || !strings.Contains(err, "already exists") {
		t.Errorf("again: status %d: %s", status, err)
	}
}

// blobs makes a FileStorage with one blob and one blob file that belongs to nothing.
func blobs(t testing.TB) (file, dir string) {
	t.Helper()
	file = filepath.Join(t.TempDir(), "Data.fs")
	dir = file + ".blobs"
	clock := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	s, err := filestorage.Open(t.Context(), file, filestorage.Options{
		BlobDir: dir, Durability: filestorage.NoSync, Clock: func() time.Time { return clock },
	})
	if err != nil {
		t.Fatal(err)
	}
	txn, err := s.Begin(t.Context(), raidstorage.Meta{})
	if err == nil {
		err = raidstorage.StoreBlob(t.Context(), txn, 0, 0, []byte("\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."), strings.NewReader("content"))
	}
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	var tid raidstorage.TID
	if err == nil {
		tid, err = txn.Finish(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	path, err := s.BlobPath(t.Context(), 0, tid)
	if err == nil {
		err = os.WriteFile(filepath.Join(filepath.Dir(path), "0x05.blob"), nil, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return file, dir
}

func TestCheckShowsWarnings(t *testing.T) {
	t.Parallel()
	file, dir := blobs(t)
	status, out, err := runCommand(t, "fs", "check", "-blob-dir", dir, file)
	orphan := filepath.Join(dir, strings.Repeat("0x00/", 8)+"0x05.blob")
	text := "orphaned blob file " + orphan + ": no record with data exists for this oid and tid"
	want(t, status, out, err, "\x00", 0, file+": orphan (warning), oid 0000000000000000, tid 0000000000000005: "+text+"\n"+
		file+": 1 transaction, 1 record, 1 object, 102 bytes: clean, 1 warning\n", "")
	status, out, _ = runCommand(t, "fs", "check", "-json", "-blob-dir", dir, file)
	if status != 0 || !strings.Contains(out, `"kind":"orphan","offset":-1,`) || !strings.Contains(out, `"warning":true`) ||
		!strings.Contains(out, `"findings":0,"warnings":1,`) {
		t.Errorf("status %d: %s", status, out)
	}
}

func TestRecoverCopiesBlobs(t *testing.T) {
	t.Parallel()
	file, dir := blobs(t)
	fresh := filepath.Join(t.TempDir(), "Fresh.fs")
	status, out, err := runCommand(t, "fs", "recover", "-blob-dir", dir, "-fresh-blob-dir", fresh+".blobs", file, fresh)
	want(t, status, out, err, "\x00", 0, file+": 1 transaction, 1 record, 1 blob copied to "+fresh+"; 0 findings, 0 bytes lost\n", "")
	if status, out, _ := runCommand(t, "fs", "check", "-blob-dir", fresh+".blobs", fresh); status != 0 || strings.Contains(out, "warning") {
		t.Errorf("the copy: status %d: %s", status, out)
	}
	if status, _, err := runCommand(t, "fs", "recover", "-blob-dir", dir, file, fresh+"2"); status != 3 || !strings.Contains(err, "no blob directory was given for the new file") {
		t.Errorf("without a new directory: status %d: %s", status, err)
	}
}

// With -blob-dir, only one file can be checked. Its blobs would look like orphans to another.
func TestBlobDirFlagAllowsOnlyOneFile(t *testing.T) {
	t.Parallel()
	file, dir := blobs(t)
	if status, out, err := runCommand(t, "fs", "check", "-blob-dir", dir, file, file); status != 3 || out != "" || !strings.Contains(err, "usage: zeoraid") {
		t.Errorf("status %d\n%s%s", status, out, err)
	}
}

func TestRechecksumWritesACleanCopy(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "Data.fs")
	s, err := filestorage.Open(t.Context(), file, filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for oid := range raidstorage.OID(2) {
		txn, err := s.Begin(t.Context(), raidstorage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		stored := txn.Store(t.Context(), oid, 0, []byte(storagetest.Pickled("some text")))
		_, voted := txn.Vote(t.Context())
		if _, err := txn.Finish(t.Context()); errors.Join(stored, voted, err) != nil {
			t.Fatal(stored, voted, err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	content, err := os.ReadFile(file)
	if err == nil {
		err = os.WriteFile(file, bytes.ReplaceAll(content, []byte("text"), []byte("TEXT")), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	if status, out, errs := runCommand(t, "fs", "check", file); status != 2 || !strings.Contains(errs, "zeoraid fs rechecksum") {
		t.Errorf("check: status %d\n%s%s", status, out, errs)
	}
	fresh := filepath.Join(t.TempDir(), "Fresh.fs")
	if status, out, errs := runCommand(t, "fs", "rechecksum", file, fresh); status != 0 || !strings.Contains(out, "2 checksums recomputed") {
		t.Errorf("rechecksum: status %d\n%s%s", status, out, errs)
	}
	if status, out, errs := runCommand(t, "fs", "check", fresh); status != 0 {
		t.Errorf("check of the copy: status %d\n%s%s", status, out, errs)
	}
	if status, out, errs := runCommand(t, "fs", "rechecksum", file, fresh); status != 3 || !strings.Contains(errs, "never overwritten") {
		t.Errorf("rechecksum again: status %d\n%s%s", status, out, errs)
	}
}

func TestFSCommandsDoNotCallABackupDamaged(t *testing.T) {
	t.Chdir(t.TempDir())
	data := readText(t, intactFile(t))
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, err := w.Write([]byte(data))
	testutil.Must(t, err, w.Close())
	writeText(t, "restored.fs", "precious")
	for name, text := range map[string]string{
		"a.fsz":                        "> restored-2.fs",
		"2026-03-31-02-00-00.fsz":      "-o restored-2.fs",
		"2026-03-31-03-00-00.deltafsz": "incremental backup",
		"Data.fs.gz":                   "decompress it",
	} {
		writeText(t, name, compressed.String())
		for _, args := range [][]string{{"check", name}, {"dump", name}, {"recover", name, "new.fs"}, {"rechecksum", name, "new.fs"}} {
			wantRefusal(t, ".", text, append([]string{"fs"}, args...)...)
		}
	}
	writeText(t, "a.deltafs", data[4:])
	wantRefusal(t, ".", "incremental backup", "fs", "check", "a.deltafs")
	runExpecting(t, exitFindings, "need not be damage", "fs", "recover", "a.deltafs", "salvaged.fs")

	// The name alone hides neither a database nor its damage.
	writeText(t, "renamed.deltafs", data)
	runExpecting(t, exitClean, ": clean", "fs", "check", "renamed.deltafs")
	writeText(t, "damaged.fsz", "XXXX"+data[4:])
	runExpecting(t, exitFindings, "magic", "fs", "check", "damaged.fsz")
}
