package filestorage_test

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// withAndWithoutChecksums runs test for this package's files, and for those of Python.
func withAndWithoutChecksums(t *testing.T, test func(*testing.T, filestorage.Options)) {
	t.Parallel()
	t.Run("checksums", func(t *testing.T) { test(t, filestorage.Options{}) })
	t.Run("none", func(t *testing.T) { test(t, filestorage.Options{Durability: filestorage.NoSync}) })
}

// logOfTen returns the path of a closed file with ten transactions of different sizes.
func logOfTen(t *testing.T, opts filestorage.Options) string {
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), opts)
	for n := range 10 {
		put(t, s, storage.OID(n), storagetest.Pickled(strings.Repeat("x", 200+7*n)))
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return s.Name()
}

// Without rule G10: a repozo restore lacks an increment. Open sets all later ones aside as a torn tail, and
// the site continues from an old state.
func TestAGapIsNotATornTail(t *testing.T) {
	withAndWithoutChecksums(t, func(t *testing.T, opts filestorage.Options) {
		intact := logOfTen(t, opts)
		b := read(t, intact)
		at := offsetsOf(b).Txn
		head, zeros := b[:at[4]], make([]byte, at[6]-at[4])
		voted := bytes.Clone(b)
		voted[at[10]+inTxnStatus] = 'c'
		for name, c := range map[string]struct {
			rest     [][]byte
			salvaged int64 // at least
		}{
			"missing":                   {[][]byte{b[at[6]:]}, 8},
			"missing, then one":         {[][]byte{b[at[10]:]}, 4},
			"missing, then torn":        {[][]byte{b[at[6] : len(b)-20]}, 7},
			"missing twice":             {[][]byte{b[at[5]:at[7]], b[at[8]:]}, 8},
			"repeated":                  {[][]byte{b[at[2]:]}, 10},
			"repeated at the end":       {[][]byte{b[at[3]:at[4]]}, 3},
			"the whole file again":      {[][]byte{b}, 10},
			"misordered":                {[][]byte{b[at[6]:at[8]], b[at[4]:at[6]], b[at[8]:]}, 8},
			"cut in a header":           {[][]byte{b[at[4]:][:10], b[at[6]:]}, 8},
			"cut in a record header":    {[][]byte{b[at[4]:][:60], b[at[6]:]}, 8},
			"cut in data":               {[][]byte{b[at[4]:][:150], b[at[6]:]}, 8},
			"cut, then one":             {[][]byte{b[at[4]:][:150], b[at[10]:]}, 4},
			"cut, then torn":            {[][]byte{b[at[4]:][:150], b[at[6] : len(b)-20]}, 7},
			"cut, then repeated":        {[][]byte{b[at[4]:][:150], b[at[2] : len(b)-20]}, 9},
			"beginning lost":            {[][]byte{b[at[4]+150:]}, 9},
			"zeroed":                    {[][]byte{zeros, b[at[6]:]}, 8},
			"zeroed and missing":        {[][]byte{zeros, b[at[8]:]}, 6},
			"zeros inserted":            {[][]byte{zeros, b[at[4] : len(b)-20]}, 9},
			"replaced by longer zeros":  {[][]byte{zeros, b[at[5]:]}, 9},
			"longer zeros, then torn":   {[][]byte{zeros, b[at[5] : len(b)-20]}, 8},
			"longer zeros, then a tid":  {[][]byte{zeros, b[at[5] : at[10]+8]}, 8},
			"longer zeros, then voted":  {[][]byte{zeros, voted[at[5]:]}, 8},
			"longer zeros, then zeros":  {[][]byte{zeros, b[at[5]:], zeros}, 9},
			"longer zeros twice":        {[][]byte{zeros, b[at[5]:at[7]], zeros, b[at[8]:]}, 8},
			"many zeros, both ends cut": {[][]byte{make([]byte, 8192-len(head)), b[at[5]+150 : len(b)-20]}, 7},
			"many zeros, then torn":     {[][]byte{make([]byte, 1<<20), b[at[4] : len(b)-20]}, 9},
		} {
			t.Run(name, func(t *testing.T) {
				content := slices.Concat(head, slices.Concat(c.rest...))
				path := fileWith(t, head)
				follower := openFor(t, path, filestorage.Options{ReadOnly: true})
				write(t, path, content)
				wantErr[*storage.CorruptError](t, follower.Follow(t.Context()))
				if found, _ := check(t, path, filestorage.InspectOptions{Live: true}); len(found) == 0 {
					t.Error("Check finds nothing")
				}
				if _, found, report, err := salvage(t, path, filestorage.InspectOptions{}); err != nil || len(found) == 0 || report.Transactions < c.salvaged {
					t.Errorf("Recover: %+v, %v; want %d transactions", report, err, c.salvaged)
				}
				wantRefused(t, path, fmt.Sprintf("gap at offset %d", len(head)))
				for _, stale := range []string{".index", ".sums"} {
					write(t, path+stale, read(t, intact+stale))
					wantRefused(t, path, "")
					_, err := filestorage.Open(t.Context(), path, filestorage.Options{ReadOnly: true})
					wantErr[*storage.CorruptError](t, err)
				}
			})
		}
	})
}

func TestRecoverKeepsTheMetadataAfterAGap(t *testing.T) {
	withAndWithoutChecksums(t, func(t *testing.T, opts filestorage.Options) {
		b := read(t, logOfTen(t, opts))
		at := offsetsOf(b).Txn
		for _, whole := range []bool{false, true} {
			var dumps []string
			for _, zeros := range []int{0, 5000} {
				path := fileWith(t, slices.Concat(b[:at[4]], make([]byte, zeros), b[at[5]:]))
				fresh, _, report, err := salvage(t, path, filestorage.InspectOptions{WholeOnly: whole})
				if err != nil {
					t.Fatal(err)
				}
				if report.Transactions != 9 {
					t.Errorf("%d zeros, whole %v: %+v", zeros, whole, report)
				}
				dumps = append(dumps, dumpFile(t, fresh))
			}
			if dumps[0] != dumps[1] {
				t.Errorf("whole %v: the zeros change the copy", whole)
			}
		}
	})
}

// changingFile calls change after each read that includes the offset at.
type changingFile struct {
	filestorage.File
	at     int64
	change func()
}

func (f changingFile) ReadAt(b []byte, off int64) (int, error) {
	if off <= f.at && f.at < off+int64(len(b)) {
		defer f.change()
	}
	return f.File.ReadAt(b, off)
}

func TestAReaderIgnoresAVoteThatCommitsReplace(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 0, "root")
	end := len(read(t, s.Name()))
	aborted, _ := voted(t, s, 99, 0, strings.Repeat("x", 2000))
	path := fileWith(t, read(t, s.Name()))
	if err := aborted.Abort(t.Context()); err != nil {
		t.Fatal(err)
	}
	for oid := range storage.OID(10) {
		put(t, s, oid+1, strings.Repeat("y", 200))
	}
	reader, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{ReadOnly: true}, func(f filestorage.File) filestorage.File {
		return changingFile{f, int64(end), func() { write(t, path, read(t, s.Name())) }}
	})
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	_, err = reader.LoadBefore(t.Context(), 99, storage.MaxTID)
	wantErr[*storage.NotFoundError](t, err)
}

func TestTheFooterOfATornTransactionProvesAGap(t *testing.T) {
	t.Parallel()
	b := read(t, logOfTen(t, filestorage.Options{}))
	at := offsetsOf(b).Txn
	for _, hole := range [][]byte{nil, make([]byte, at[10]-at[4])} {
		path := fileWith(t, slices.Concat(b[:at[4]], hole, b[at[10]:len(b)-20]))
		wantRefused(t, path, "has a gap")
		if found, _ := check(t, path, filestorage.InspectOptions{Live: true}); len(found) == 0 {
			t.Error("Check finds nothing")
		}
	}
}

// repozo restores Python's index, which fits if no current record has moved.
func TestMisorderedPartsAreRefusedDespiteAnIndex(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
	for n := range 300 {
		put(t, s, storage.OID(max(n, 10)), "data")
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	b, index := read(t, s.Name()), read(t, s.Name()+".index")
	at := offsetsOf(b).Txn
	path := fileWith(t, slices.Concat(b[:at[2]], b[at[4]:at[7]], b[at[2]:at[4]], b[at[7]:]))
	write(t, path+".index", index[:bytes.LastIndex(index, []byte("tids that"))])
	wantRefused(t, path, "has a gap")
}

func TestADataFileInATornTransactionIsNoGap(t *testing.T) {
	withAndWithoutChecksums(t, func(t *testing.T, opts filestorage.Options) {
		for _, kind := range []string{"whole", "from the future", "a part"} {
			s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), opts)
			put(t, s, 0, "root")
			durable, innerOpts := len(read(t, s.Name())), opts
			if kind == "from the future" {
				innerOpts.Clock = func() time.Time { return time.Now().Add(time.Hour) }
			}
			inner := read(t, logOfTen(t, innerOpts))
			at := offsetsOf(inner).Txn
			put(t, s, 1, string(inner[map[string]int{"a part": at[5]}[kind]:])+"end")
			b := read(t, s.Name())
			innerEnd := bytes.LastIndex(b, []byte("end"))
			images := [][]byte{b[:innerEnd], b[:innerEnd-20], b[:len(b)-1], slices.Concat(b[:innerEnd], make([]byte, len(b)-innerEnd))}
			if kind != "a part" { // the sector with the headers is lost
				lost := bytes.LastIndex(b, inner[:12]) + 100
				for _, image := range images[1:] {
					images = append(images, slices.Concat(b[:durable], make([]byte, lost-durable), image[lost:]))
				}
				images = append(images, slices.Concat(b[:durable], make([]byte, 512-durable), b[512:]))
				images = append(images, slices.Concat(b[:durable], make([]byte, 1024-durable), b[1024:2048], make([]byte, 512), b[2560:]))
			}
			for i, image := range images {
				t.Run(fmt.Sprint(kind, i), func(t *testing.T) {
					if r := repairedAs(t, image); r == nil || r.Offset != int64(durable) {
						t.Errorf("cut off %+v, want all from %d on", r, durable)
					}
				})
			}
		}
	})
}

// rsync --append has copied one transaction before it was finished, and the later ones in its next run.
func TestAReaderContinuesAfterAnOutdatedStatus(t *testing.T) {
	t.Parallel()
	intact := logOfTen(t, filestorage.Options{})
	b := read(t, intact)
	at := offsetsOf(b).Txn
	b[at[4]+inTxnStatus] = 'c'
	path := fileWith(t, b[:at[5]])
	follower := openFor(t, path, filestorage.Options{ReadOnly: true})
	write(t, path, b)
	if err := follower.Follow(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, s := range []*filestorage.Storage{follower, openFor(t, path, filestorage.Options{ReadOnly: true})} {
		if got, want := mustDump(t, s), dumpFile(t, intact); got != want {
			t.Errorf("read %d of 10 transactions", len(transactionsIn(t, s)))
		}
	}
}
