package offline_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// transactionsOf returns each transaction of a file, by its tid.
func transactionsOf(t testing.TB, path string) (tids []storage.TID, all map[storage.TID]string) {
	t.Helper()
	s := filefixture.Open(t, path, filestorage.Options{ReadOnly: true})
	all = map[storage.TID]string{}
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		var b strings.Builder
		fmt.Fprintf(&b, "%v %q %q %q %q\n", txn.TID, byte(txn.Status), txn.User, txn.Description, txn.Extension)
		for r, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			fmt.Fprintf(&b, "%v %v %q\n", r.OID, r.TID, r.Data)
		}
		tids, all[txn.TID] = append(tids, txn.TID), b.String()
	}
	return tids, all
}

func TestRecoverCopiesAnIntactFileExactly(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"tree.fs", "undone.fs", "python2.fs"} {
		fresh, all, report, err := filefixture.Salvage(t, filefixture.Place(t, name, ""), filestorage.InspectOptions{Opaque: name != "tree.fs"})
		if err != nil || len(all) > 0 || report.LostBytes != 0 {
			t.Errorf("%s: %v, %+v, %v", name, all, report, err)
		}
		if string(filefixture.Read(t, fresh)) != string(filefixture.Golden(t, name)) {
			t.Errorf("%s: the copy differs", name)
		}
	}
	// Python's two records of an object in one transaction point to the same predecessor.
	from := filefixture.Place(t, "packed.fs", "")
	fresh, all, _, err := filefixture.Salvage(t, from, filestorage.InspectOptions{Opaque: true})
	if err != nil || len(all) > 0 {
		t.Errorf("%v, %v", all, err)
	}
	if diff := cmp.Diff(filefixture.DumpFile(t, fresh), filefixture.DumpFile(t, from)); diff != "" {
		t.Errorf("(-copy +original):\n%s", diff)
	}
}

func TestRecoverReportsLostBytesAndObjects(t *testing.T) {
	t.Parallel()
	lost := func(name string, opts filestorage.InspectOptions) (bytes int64, objects []string) {
		i := slices.IndexFunc(damages(), func(d damage) bool { return d.name == name })
		_, all, report, err := filefixture.Salvage(t, damages()[i].place(t), opts)
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range all {
			if f.Kind == "lost" && f.Object {
				objects = append(objects, fmt.Sprintf("%d@%d", f.OID, f.TID>>32&0xff))
			}
		}
		return report.LostBytes, objects
	}
	for _, c := range []struct {
		name    string
		whole   bool
		bytes   int64
		objects []string
	}{
		{"pickle of zeros", false, 42 + 3111, []string{"5@10"}},
		{"pickle of zeros", true, 3565, []string{"5@10", "6@10", "2@10"}},
		{"status c at the end", false, 3700, []string{"2@15", "5@15", "11@15"}},
		{"back pointer ahead", false, 0, []string{"1@4"}},
		{"back pointer to what is damaged", false, 42 + 183, []string{"1@4"}},
		{"two transactions of zeros", false, 3565 + 3592, nil},
		{"tid earlier, of no record", false, 44, nil},
		{"header", false, 0, nil},
	} {
		if c.name == "header" {
			c.name, c.bytes = "a header of zeros", 3619-(42+163)-(42+3165)-(42+103)
		}
		bytes, objects := lost(c.name, filestorage.InspectOptions{WholeOnly: c.whole})
		slices.Sort(objects)
		slices.Sort(c.objects)
		if bytes != c.bytes {
			t.Errorf("%s: %d bytes lost, want %d", c.name, bytes, c.bytes)
		}
		if diff := cmp.Diff(objects, c.objects); diff != "" {
			t.Errorf("%s: objects (-got +want):\n%s", c.name, diff)
		}
	}
}

// Back pointers follow records that have moved. If their target is not copied, its data is.
func TestRecoverMovesPointers(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := filefixture.Open(t, path, filestorage.Options{Durability: filestorage.NoSync})
	filefixture.Put(t, s, 9, strings.Repeat("in the way", 1000))
	filefixture.Put(t, s, 1, "one")
	filefixture.Undo(t, s, filefixture.Put(t, s, 1, "changed"))
	filefixture.Put(t, s, 2, "two")
	filefixture.Undo(t, s, filefixture.Put(t, s, 2, "changed"))
	b := filefixture.Read(t, path)
	p := filefixture.OffsetsOf(b)
	clear(b[p.Txn[1]:p.Txn[2]])                       // all that follows moves
	put64(b, p.Txn[5], 0x03fb7b0000000000)            // out of order in its header,
	put64(b, p.Records[5][0]+filefixture.InRecTID, 5) // and in its record: lost, but readable
	damaged := filepath.Join(t.TempDir(), "Data.fs")
	filefixture.Write(t, damaged, b)
	fresh, all, _, err := filefixture.Salvage(t, damaged, filestorage.InspectOptions{Opaque: true})
	if err != nil {
		t.Fatal(err)
	}
	r := filefixture.Open(t, fresh, filestorage.Options{ReadOnly: true})
	if one, two := filefixture.Current(t, r, 1), filefixture.Current(t, r, 2); one != "one" || two != "two" {
		t.Errorf("objects are %q and %q: %v", one, two, all)
	}
}

func TestRecoverRefuses(t *testing.T) {
	t.Parallel()
	path := filefixture.Place(t, "tree.fs", "")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	fresh := filepath.Join(t.TempDir(), "Fresh.fs")
	if _, err := filestorage.Recover(ctx, path, fresh, filestorage.InspectOptions{}); !errors.Is(err, context.Canceled) {
		t.Errorf("an ended context: %v", err)
	}
	if _, err := os.Stat(fresh); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("something is left: %v", err)
	}
	for _, there := range []string{fresh + ".index", fresh} {
		filefixture.Write(t, there, []byte("precious"))
		_, err := filestorage.Recover(t.Context(), path, fresh, filestorage.InspectOptions{})
		filefixture.WantErr[*storage.InvalidError](t, err)
		if string(filefixture.Read(t, there)) != "precious" {
			t.Error("Recover overwrote an existing file")
		}
		if err := os.Remove(there); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := filestorage.Recover(t.Context(), path+"x", fresh, filestorage.InspectOptions{}); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
}

// A changed byte in a string leaves a valid pickle, and the copy has no checksums, so Recover is
// the last chance to report it.
func TestRecoverReportsChecksumMismatches(t *testing.T) {
	t.Parallel()
	s := filefixture.Open(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	first, second := filefixture.Put(t, s, 1, storagetest.Pickled("salary: 1000")), filefixture.Put(t, s, 2, storagetest.Pickled("another"))
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	damaged := filepath.Join(t.TempDir(), "Data.fs")
	filefixture.Write(t, damaged, []byte(strings.Replace(string(filefixture.Read(t, s.Name())), "salary: 1000", "salary: 9000", 1)))
	for whole, want := range map[bool][]storage.TID{false: {first, second}, true: {second}} {
		fresh, all, report, err := filefixture.Salvage(t, damaged, filestorage.InspectOptions{WholeOnly: whole})
		if err != nil || report.Findings == 0 || all[0].Kind != "checksum" || all[0].TID != first {
			t.Errorf("whole=%v: found %+v (%v)", whole, all, err)
		}
		if got, _ := transactionsOf(t, fresh); !slices.Equal(got, want) {
			t.Errorf("whole=%v: copied %v, want %v", whole, got, want)
		}
	}
}

// blobDatabase creates and closes a database with blobs, in the layout that prepare sets up. Object
// 1 has two revisions, the second of which was undone. Object 2 is not a blob, and the blob of
// object 3 is missing.
func blobDatabase(t testing.TB, prepare func(t testing.TB, dir string)) (path string, tids []storage.TID) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "Data.fs")
	if prepare != nil {
		prepare(t, path+".blobs")
	}
	s := filefixture.OpenBlobs(t, path, filestorage.Options{Durability: filestorage.NoSync})
	tids = append(tids, filefixture.PutBlob(t, s, 1, "first"), filefixture.PutBlob(t, s, 1, "second"))
	tids = append(tids, filefixture.Undo(t, s, tids[1]), filefixture.Put(t, s, 2, "\x80\x03cx\ny\nq\x00.\x80\x03N."), filefixture.PutBlob(t, s, 3, "missing"))
	missing, err := s.BlobPath(t.Context(), 3, tids[4])
	if err == nil {
		err = os.Remove(missing)
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return path, tids
}

func TestRecoverCopiesBlobs(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(testing.TB, string){"bushy": nil, "lawn": filefixture.Lawn} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path, tids := blobDatabase(t, prepare)
			blobs := filepath.Join(t.TempDir(), "fresh")
			fresh, all, report, err := filefixture.Salvage(t, path, filestorage.InspectOptions{BlobDir: path + ".blobs", FreshBlobDir: blobs})
			if err != nil {
				t.Fatal(err)
			}
			if len(all) != 1 || all[0].Kind != "blob" || all[0].OID != 3 || all[0].TID != tids[4] || report.Blobs != 3 {
				t.Errorf("%+v, %+v", all, report)
			}
			if layout := string(filefixture.Read(t, filepath.Join(blobs, ".layout"))); layout != name {
				t.Errorf("the layout is %q", layout)
			}
			if diff := cmp.Diff(filefixture.Read(t, fresh), filefixture.Read(t, path)); diff != "" {
				t.Errorf("the copy differs:\n%s", diff)
			}
			s := filefixture.Open(t, fresh, filestorage.Options{BlobDir: blobs})
			filefixture.WantBlob(t, s, 1, tids[0], "first")
			filefixture.WantBlob(t, s, 1, tids[1], "second")
			filefixture.WantBlob(t, s, 1, tids[2], "first")
			filefixture.WantNoBlob(t, s, 3, tids[4])
			after, rest := filefixture.Check(t, fresh, filestorage.InspectOptions{BlobDir: blobs})
			if len(after) != 1 || after[0].Kind != "blob" || rest.Warnings != 0 {
				t.Errorf("Check of the copy: %+v", after)
			}
		})
	}
}

// Recover copies exactly the blobs of the transactions that it copies.
func TestRecoverLeavesBlobsOfLostTransactions(t *testing.T) {
	t.Parallel()
	path, tids := blobDatabase(t, nil)
	b := filefixture.Read(t, path)
	at := strings.Index(string(b), filefixture.BlobRecord) + len(filefixture.BlobRecord)
	at += strings.Index(string(b[at:]), filefixture.BlobRecord)
	copy(b[at:], "no pickle")
	filefixture.Write(t, path, b)
	blobs := filepath.Join(t.TempDir(), "fresh")
	opts := filestorage.InspectOptions{BlobFile: filefixture.Bushy(path + ".blobs"), FreshBlobDir: blobs}
	fresh, _, report, err := filefixture.Salvage(t, path, opts)
	if err != nil || report.Blobs != 2 {
		t.Errorf("%+v, %v", report, err)
	}
	s := filefixture.Open(t, fresh, filestorage.Options{BlobDir: blobs})
	filefixture.WantBlob(t, s, 1, tids[0], "first")
	filefixture.WantNoBlob(t, s, 1, tids[1])
	filefixture.WantBlob(t, s, 1, tids[2], "first")
}

func TestRecoverNeedsBothBlobDirectories(t *testing.T) {
	t.Parallel()
	path, _ := blobDatabase(t, nil)
	for name, opts := range map[string]filestorage.InspectOptions{
		"no new one":    {BlobDir: path + ".blobs"},
		"no old one":    {FreshBlobDir: filepath.Join(t.TempDir(), "fresh")},
		"one is in use": {BlobDir: path + ".blobs", FreshBlobDir: t.TempDir()},
	} {
		fresh, _, _, err := filefixture.Salvage(t, path, opts)
		filefixture.WantErr[*storage.InvalidError](t, err)
		if _, err := os.Stat(fresh); err == nil {
			t.Errorf("%s: there is a new file", name)
		}
	}
	// A source that is not a FileStorage leaves no blob directory behind.
	none := filepath.Join(t.TempDir(), "none")
	filefixture.Write(t, none, []byte("none"))
	blobs := filepath.Join(t.TempDir(), "fresh")
	_, _, _, err := filefixture.Salvage(t, none, filestorage.InspectOptions{BlobDir: path + ".blobs", FreshBlobDir: blobs})
	filefixture.WantErr[*storage.InvalidError](t, err)
	if _, err := os.Stat(blobs); err == nil {
		t.Error("the directory was left")
	}
}

func TestCheckWarnsOfBlobsThatBelongToNothing(t *testing.T) {
	t.Parallel()
	path, tids := blobDatabase(t, nil)
	dir := path + ".blobs"
	for _, name := range []string{filefixture.BushyPath(1, 5), filefixture.BushyPath(9, tids[0]), filefixture.BushyPath(2, tids[4]+1), "tmp/raidstorage-1.tmp", "tmp/BUCpython"} {
		filefixture.Mkdir(t, filepath.Dir(filepath.Join(dir, name)))
		filefixture.Write(t, filepath.Join(dir, name), []byte("x"))
	}
	filefixture.Write(t, path+".pack", []byte("x"))
	names := func(live bool) (got []string) {
		all, report := filefixture.CheckAll(t, path, filestorage.InspectOptions{BlobDir: dir, Live: live})
		for _, f := range all {
			if f.Warning {
				_, name, _ := strings.Cut(f.Text, path)
				name, _, _ = strings.Cut(name, ":")
				got = append(got, f.Kind+" "+name)
			}
		}
		if report.Findings != 1 || report.Warnings != int64(len(got)) { // the finding is the missing blob
			t.Errorf("%+v", report)
		}
		return got
	}
	want := []string{
		"temporary .pack", "temporary .blobs/tmp/BUCpython", "temporary .blobs/tmp/raidstorage-1.tmp",
		"orphan .blobs/" + filefixture.BushyPath(1, 5), "orphan .blobs/" + filefixture.BushyPath(2, tids[4]+1), "orphan .blobs/" + filefixture.BushyPath(9, tids[0]),
	}
	if diff := cmp.Diff(names(false), want); diff != "" {
		t.Errorf("(-got +want):\n%s", diff)
	}
	if diff := cmp.Diff(names(true), []string{want[3], want[5]}); diff != "" {
		t.Errorf("live (-got +want):\n%s", diff)
	}
}
