package offline_test

import (
	"bytes"
	"errors"
	"io"
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// small returns a file with every feature. It is small because the fuzzer is slow on large inputs.
func small(f *testing.F) []byte {
	f.Helper()
	record := func(state string) string { return "\x80\x03cx\nY\nq\x00.\x80\x03" + state + "." }
	s := filefixture.Open(f, filepath.Join(f.TempDir(), "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
	filefixture.Put(f, s, 2, record("N"))
	filefixture.Put(f, s, 0, record("C\x08\x00\x00\x00\x00\x00\x00\x00\x02Q"))
	filefixture.Undo(f, s, filefixture.Put(f, s, 2, record("K\x01")))
	filefixture.Commit(f, s, storage.Meta{User: []byte("u"), Description: []byte("nothing")}, func(storage.Txn) error { return nil })
	filefixture.Undo(f, s, filefixture.Put(f, s, 3, record("K\x02")))
	return filefixture.Read(f, s.Name())
}

// seeds adds small files with damage in each field.
func seeds(f *testing.F) {
	f.Helper()
	b := small(f)
	p, sample := filefixture.OffsetsOf(b), filefixture.Sampler(f, 5)
	seeded.Add(f, filefixture.Sized(200, 15), b)
	f.Add(b[:len(b)-20])
	f.Add(append(bytes.Clone(b), b[p.Txn[2]:]...))
	for n := 1; n < len(p.Txn)-1; n++ {
		for at := 1; at < 23; at += 4 {
			c := bytes.Clone(b)
			c[p.Txn[n]+at] ^= 0x12
			if sample() {
				f.Add(c)
			}
		}
		for _, rec := range p.Records[n] {
			for at := 3; at < 50; at += 4 {
				c := bytes.Clone(b)
				c[rec+at] ^= 3
				if sample() {
					f.Add(c)
				}
			}
		}
	}
	for _, name := range []string{"undone.fs", "packed.fs"} {
		seeded.Add(f, filefixture.Sized(100, 5), filefixture.Golden(f, name))
	}
}

// FuzzCheck reads arbitrary bytes as a file. Check and Dump must terminate and agree on the
// contents, and Check must find a problem whenever Open does.
func FuzzCheck(f *testing.F) {
	seeds(f)
	f.Fuzz(func(t *testing.T, content []byte) {
		path := filepath.Join(t.TempDir(), "Data.fs")
		filefixture.Write(t, path, content)
		all, report := filefixture.Check(t, path, filestorage.InspectOptions{})
		dumped, err := filestorage.Dump(t.Context(), path, io.Discard, filestorage.InspectOptions{JSON: true})
		if err != nil {
			t.Fatal(err)
		}
		if report.LostBytes > dumped.LostBytes || dumped.LostBytes > int64(len(content)) || report.Transactions > dumped.Transactions {
			t.Errorf("Check: %+v, Dump: %+v", report, dumped)
		}
		s, err := filestorage.Open(t.Context(), path, filestorage.Options{ReadOnly: true})
		if err != nil {
			if len(all) == 0 {
				t.Errorf("the check found nothing, but Open returned %v", err)
			}
			return
		}
		defer s.Close()
		if _, err := filefixture.Dump(t.Context(), s); err != nil && len(all) == 0 {
			t.Errorf("the check found nothing, but reading the whole file returned %v", err)
		}
	})
}

// FuzzRecover recovers arbitrary bytes. The result must be clean, and recovering it again must not
// change it.
func FuzzRecover(f *testing.F) {
	seeds(f)
	// An empty transaction has a wrong tid. The next transaction is damaged, so comparing with it
	// alone would not detect that.
	b := filefixture.Golden(f, "tree.fs")
	empty := filefixture.OffsetsOf(b).Txn[6]
	b[empty+1] ^= 4
	b[filefixture.OffsetsOf(b).Txn[7]+filefixture.InTxnLength] ^= 1
	f.Add(b)
	f.Fuzz(recoverAny)
}

func recoverAny(t *testing.T, content []byte) {
	path := filepath.Join(t.TempDir(), "Data.fs")
	filefixture.Write(t, path, content)
	for _, opts := range []filestorage.InspectOptions{{}, {WholeOnly: true}, {Opaque: true}} {
		fresh, all, _, err := filefixture.Salvage(t, path, opts)
		if err != nil {
			if _, ok := errors.AsType[*storage.InvalidError](err); !ok {
				t.Fatal(err)
			}
			continue
		}
		after, report := filefixture.Check(t, fresh, filestorage.InspectOptions{Opaque: opts.Opaque})
		for _, found := range after {
			if found.Kind != "dangling" {
				t.Errorf("%+v: the new file has %+v; the damaged one %v", opts, found, all)
			}
		}
		s := filefixture.Open(t, fresh, filestorage.Options{ReadOnly: true})
		if n := len(filefixture.TransactionsIn(t, s)); int64(n) != report.Transactions {
			t.Errorf("%d transactions, and Check counts %d", n, report.Transactions)
		}
		again, more, _, err := filefixture.Salvage(t, fresh, opts)
		// Out-of-order tids that were written that way are copied unchanged, and reported each
		// time.
		more = slices.DeleteFunc(more, func(f filestorage.Finding) bool { return f.Warning && f.Kind == "tid" })
		if err != nil || len(more) > 0 || !bytes.Equal(filefixture.Read(t, again), filefixture.Read(t, fresh)) {
			t.Errorf("%+v: recovering the new file: %v, %v; the first time: %v", opts, more, err, all)
		}
	}
}
