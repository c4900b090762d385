package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

const blobClassRecord = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."

// linkedRecord returns the record of an object of class app.name that references oids.
func linkedRecord(name string, oids ...storage.OID) string {
	record := "\x80\x03capp\n" + name + "\n.\x80\x03("
	for _, oid := range oids {
		b := oid.Bytes()
		record += "C\x08" + string(b[:]) + "Q"
	}
	return record + "l."
}

// minuteTID returns the tid of a minute after 10:00 UTC on the day that the manual uses.
func minuteTID(minute int) storage.TID {
	return storage.TIDFromTime(time.Date(2025, 3, 31, 10, minute, 0, 0, time.UTC))
}

// commitRecords commits records at a minute. The blob of a blob record names the minute.
func commitRecords(t *testing.T, s storage.Storage, minute int, user, description string, records map[storage.OID]string) {
	t.Helper()
	meta := storage.Meta{TID: minuteTID(minute), User: []byte(user), Description: []byte(description)}
	_, err := storage.Update(t.Context(), s, meta, func(txn storage.Txn) (err error) {
		for oid, data := range records {
			old, _ := storage.Load(t.Context(), s, oid) // a new object has no serial
			if data == blobClassRecord {
				err = errors.Join(err, storage.StoreBlob(t.Context(), txn, oid, old.Serial, []byte(data), strings.NewReader(fmt.Sprint("blob ", minute))))
			} else {
				err = errors.Join(err, txn.Store(t.Context(), oid, old.Serial, []byte(data)))
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// siteWithDeletedFolder creates a database in which the folder 1, with the blob 2, is deleted at 10:42. The
// storage stays open, as in a server.
func siteWithDeletedFolder(t *testing.T, file, blobDir string) *filestorage.Storage {
	t.Helper()
	s, err := filestorage.Open(t.Context(), file, filestorage.Options{BlobDir: blobDir})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	commitRecords(t, s, 0, "", "initial database creation", map[storage.OID]string{0: linkedRecord("Site", 1, 3, 4),
		1: linkedRecord("Folder", 2), 2: blobClassRecord, 3: linkedRecord("Page"), 4: linkedRecord("Page")})
	commitRecords(t, s, 35, "/plone chiefeditor", "/plone/news/logo/edit", map[storage.OID]string{2: blobClassRecord})
	commitRecords(t, s, 42, "/plone editor", "/plone/news/delete_confirmation", map[storage.OID]string{0: linkedRecord("Site", 4, 5), 5: linkedRecord("Bucket", 3)})
	commitRecords(t, s, 50, "/plone editor", "/plone/about/edit\n\x1b[2J", map[storage.OID]string{3: linkedRecord("Page", 6), 6: blobClassRecord})
	return s
}

// logLines returns the records and blobs of s through a minute, as sorted text.
func logLines(t *testing.T, s storage.Storage, minute int) (lines []string) {
	t.Helper()
	for txn, err := range s.Iterate(t.Context(), 0, minuteTID(minute)) {
		if err != nil {
			t.Fatal(err)
		}
		for rec, err := range txn.Records {
			var content []byte
			if err == nil && rec.OpenBlob != nil {
				var blob io.ReadCloser
				if blob, err = rec.OpenBlob(t.Context()); err == nil {
					content, err = io.ReadAll(blob)
					blob.Close()
				}
			}
			if err != nil {
				t.Fatal(err)
			}
			lines = append(lines, fmt.Sprintf("%v %q %q %v %q %q", txn.TID, txn.User, txn.Description, rec.OID, rec.Data, content))
		}
	}
	slices.Sort(lines)
	return lines
}

// wantCopyOf checks that file is intact and holds exactly the log of source through a minute.
func wantCopyOf(t *testing.T, source storage.Storage, minute int, file, blobDir string) {
	t.Helper()
	if out := runExpecting(t, 0, "", "fs", "check", "-blob-dir", blobDir, file); !strings.HasSuffix(out, ": clean\n") {
		t.Errorf("fs check: %s", out)
	}
	s, err := filestorage.Open(t.Context(), file, filestorage.Options{ReadOnly: true, BlobDir: blobDir})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if got, want := logLines(t, s, 999), logLines(t, source, minute); !slices.Equal(got, want) {
		t.Errorf("%s holds\n%s\nwant\n%s", file, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// runExpecting runs a command that must exit with status and print text. It returns the output.
func runExpecting(t *testing.T, status int, text string, args ...string) string {
	t.Helper()
	got, out, errs := runCommand(t, args...)
	if got != status || !strings.Contains(out+errs, text) {
		t.Fatalf("%q: status %d, want %d with %q:\n%s%s", args, got, status, text, out, errs)
	}
	return out + errs
}

// wantRefusal runs a command that must fail with text, and must change nothing below dir.
func wantRefusal(t *testing.T, dir, text string, args ...string) {
	t.Helper()
	listing := func() (files []string) {
		filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
			content, _ := os.ReadFile(path)
			files = append(files, path+" "+string(content))
			return nil
		})
		return files
	}
	before := listing()
	if runExpecting(t, 3, text, args...); !slices.Equal(listing(), before) {
		t.Errorf("%q was refused, but changed files", args)
	}
}

func emptyArchive(t *testing.T, dir string, key []byte) string {
	t.Helper()
	if _, err := archive.Init(t.Context(), archive.Dir(dir), archive.Options{Key: key}); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestCopyInEveryDirection(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	site := siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	one, _ := startServer(t, serveArgs(d+"/one")...)
	two, _ := startServer(t, serveArgs(d+"/two")...)
	first, second := emptyArchive(t, d+"/first", nil), emptyArchive(t, d+"/second", nil)
	chain := [][]string{
		{d + "/a.fs", d + "/b.fs", "-blob-dir", d + "/a", "-dest-blob-dir", d + "/b"},
		{"-blob-dir", d + "/b", d + "/b.fs", one.zeo},
		{"zeo://" + one.zeo + "?storage=1", first},
		{first, second},
		{second, two.zeo},
		{two.zeo, d + "/c.fs", "-blob-dir", d + "/c"},
	}
	for _, args := range chain {
		runExpecting(t, 0, "it ends at "+minuteTID(50).String(), append([]string{"copy"}, args...)...)
	}
	wantCopyOf(t, site, 50, d+"/c.fs", d+"/c")
	commitRecords(t, site, 55, "", "", map[storage.OID]string{6: blobClassRecord})
	for _, args := range chain {
		runExpecting(t, 0, " 1 transaction and 1 blob ", append([]string{"copy"}, args...)...)
		runExpecting(t, 0, "is up to date", append([]string{"copy"}, args...)...)
	}
	wantCopyOf(t, site, 55, d+"/c.fs", d+"/c")

	// A pack overtakes every copy, and each archive starts a new timeline.
	commitRecords(t, site, 56, "", "", map[storage.OID]string{6: blobClassRecord})
	commitRecords(t, site, 57, "", "", map[storage.OID]string{6: blobClassRecord})
	if err := site.Pack(t.Context(), storage.PackOptions{Through: minuteTID(57), GC: true}); err != nil {
		t.Fatal(err)
	}
	runExpecting(t, 0, "will lack part of the history", append([]string{"copy"}, chain[0]...)...)
	runExpecting(t, 0, minuteTID(57).String(), "copy", d+"/a.fs", "-blob-dir", d+"/a", first)
	for _, args := range chain[3:] {
		runExpecting(t, 0, "it ends at "+minuteTID(57).String(), append([]string{"copy"}, args...)...)
	}
	runExpecting(t, 0, "", "restore", second, d+"/d.fs", "-blob-dir", d+"/d")
	wantCopyOf(t, site, 57, d+"/d.fs", d+"/d")
}

func TestCopyDoesNotHideCorruption(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	siteWithDeletedFolder(t, d+"/a.fs", d+"/a").Close()
	data, _ := os.ReadFile(d + "/a.fs")
	if err := os.WriteFile(d+"/a.fs", []byte(strings.Replace(string(data), "Bucket", "Rocket", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	runExpecting(t, 3, "checksum", "copy", d+"/a.fs", d+"/b.fs", "-blob-dir", d+"/a", "-dest-blob-dir", d+"/b")
}
