package transform_test

import (
	"bytes"
	"compress/flate"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// xor stands for a cipher that cannot detect a wrong key. It works in place.
type xor byte

func (key xor) Encode(data []byte) ([]byte, error) {
	for i := range data {
		data[i] ^= byte(key)
	}
	return data, nil
}

func (key xor) Decode(data []byte) ([]byte, error) { return key.Encode(data) }

type codec struct{ encode, decode func([]byte) ([]byte, error) }

func (c codec) Encode(data []byte) ([]byte, error) { return c.encode(data) }
func (c codec) Decode(data []byte) ([]byte, error) { return c.decode(data) }

func deflate() raidstorage.Codec {
	return codec{func(data []byte) ([]byte, error) {
		var out bytes.Buffer
		w, _ := flate.NewWriter(&out, flate.HuffmanOnly)
		_, err := w.Write(data)
		err = errors.Join(err, w.Close())
		return out.Bytes(), err
	}, func(data []byte) ([]byte, error) { return io.ReadAll(flate.NewReader(bytes.NewReader(data))) }}
}

func dataFile(dir string) string { return filepath.Join(dir, "Data.fs") }

func fileIn(dir string) storage.Backend {
	opts := filestorage.Options{BlobDir: filepath.Join(dir, "blobs"), Durability: filestorage.NoSync}
	return filestorage.Backend(filepath.Base(dir), dataFile(dir), opts)
}

func open(t testing.TB, b storage.Backend) storage.Storage {
	t.Helper()
	s, err := b.Open(t.Context())
	testutil.Must(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func openMirror(t *testing.T, record raidstorage.Register, backends ...storage.Backend) *raidstorage.Mirror {
	t.Helper()
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: record, Backends: backends, WriteQuorum: 1, StartQuorum: 1})
	testutil.Must(t, err)
	t.Cleanup(func() { _ = m.Close() })
	return m
}

func wantRecord(t *testing.T, s storage.Storage, oid storage.OID, want string) {
	t.Helper()
	if rev, err := storage.Load(t.Context(), s, oid); string(rev.Data) != want {
		t.Errorf("object %v of %s has %.40q (%v), want %.40q", oid, s.Name(), rev.Data, err, want)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got the error %v, want one with %q", err, text)
	}
}

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	contents, err := os.ReadFile(path)
	testutil.Must(t, err)
	return contents
}

func TestEncodedStorageConforms(t *testing.T) {
	t.Parallel()
	storagetest.Run(t, storagetest.Fixture{
		Open: func(t testing.TB) storage.Storage {
			return open(t, raidstorage.WithCodec(memstorage.Backend("mem"), xor(1)))
		},
		Second: func(t testing.TB, s storage.Storage) storage.Storage {
			memory := s.(interface{ Unwrap() storage.Storage }).Unwrap().(*memstorage.Storage)
			return open(t, raidstorage.WithCodec(opening(memory.Another("second")), xor(1)))
		},
		Capabilities: storagetest.All,
	})
}

func opening(s storage.Storage) storage.Backend {
	return storage.Backend{Name: s.Name(), Open: func(context.Context) (storage.Storage, error) { return s, nil }}
}

// The wrapper inherits every method of Forwarder, so a new one that carries records would bypass the codec.
func TestEveryForwardedMethodWasConsidered(t *testing.T) {
	t.Parallel()
	if methods := reflect.TypeFor[storage.Forwarder]().NumMethod() + reflect.TypeFor[storage.TxnForwarder]().NumMethod(); methods != 43 {
		t.Errorf("the forwarders have %d methods; override the new ones if they carry records, and update this number", methods)
	}
}

// Every later version must read what this one has stored.
func TestStoredFormIsStable(t *testing.T) {
	t.Parallel()
	memory := memstorage.New("mem")
	storagetest.Commit(t, open(t, raidstorage.WithCodec(opening(memory), xor(0))), map[storage.OID]string{1: "123456789"})
	wantRecord(t, memory, 1, ".rs1\xc0\xde\xc5\x8f123456789\xe3\x06\x92\x83")
}

func TestUnusableCodecIsRejected(t *testing.T) {
	t.Parallel()
	var nonce atomic.Int32
	same := xor(0).Encode
	for cause, c := range map[string]raidstorage.Codec{
		"is nil": nil,
		"not deterministic": codec{
			func(data []byte) ([]byte, error) { return append(data, byte(nonce.Add(1))), nil },
			func(data []byte) ([]byte, error) { return data[:len(data)-1], nil }},
		"does not reverse": codec{xor(1).Encode, same},
		"no key":           codec{func([]byte) ([]byte, error) { return nil, errors.New("no key") }, same},
	} {
		dir := t.TempDir()
		b := raidstorage.WithCodec(fileIn(dir), c)
		wantError(t, b.Err, cause)
		_, err := b.Open(t.Context())
		wantError(t, err, cause)
		if files, _ := os.ReadDir(dir); len(files) > 0 {
			t.Errorf("%s: the backend has created %v", cause, files)
		}
	}
}

func TestRecordThatWouldNotDecodeIsRefused(t *testing.T) {
	t.Parallel()
	limited := codec{xor(0).Encode, func(data []byte) ([]byte, error) { return data[:min(len(data), 5000)], nil }}
	m := openMirror(t, new(raidstorage.MemoryRegister),
		raidstorage.WithCodec(memstorage.Backend("a"), limited), raidstorage.WithCodec(memstorage.Backend("b"), limited))
	_, err := storage.Transact(t.Context(), m, storage.Meta{}, func(tx *storage.Tx) error { return tx.Put(1, make([]byte, 6000)) })
	wantError(t, err, "does not reverse")
	storagetest.Commit(t, m, map[storage.OID]string{1: "small"})
	if status := m.Status(); status.Condition != raidstorage.Optimal {
		t.Errorf("the mirror is %v: %s", status.Condition, status.Reason)
	}
}

func TestCodecSharesNoMemoryWithCallers(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	var seen [][]byte
	keep := func(data []byte) ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()
		seen = append(seen, data)
		return xor(1).Encode(data)
	}
	s := open(t, raidstorage.WithCodec(memstorage.Backend("mem"), codec{keep, keep}))
	record := append(make([]byte, 0, 100), "record"...)
	storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(t.Context(), 1, 0, record) })
	rev, err := storage.Load(t.Context(), s, 1)
	testutil.Must(t, err)
	for _, data := range seen {
		clear(data)
	}
	if got := string(record[:7]) + string(rev.Data); got != "record\x00record" {
		t.Errorf("the caller's slices have %q", got)
	}
	wantRecord(t, s, 1, "record")
}

// mistakes are the ways to open a file otherwise than it was written. A nil codec stands for none.
func mistakes() map[string]struct{ written, opened raidstorage.Codec } {
	return map[string]struct{ written, opened raidstorage.Codec }{
		"wrong key": {xor(1), xor(2)}, "other codec": {xor(1), deflate()}, "plain file": {nil, xor(1)}, "codec left out": {xor(1), nil},
	}
}

func fileWith(dir string, c raidstorage.Codec) storage.Backend {
	if c == nil {
		return fileIn(dir)
	}
	return raidstorage.WithCodec(fileIn(dir), c)
}

func TestMismatchedBackendIsNeitherUsedNorOverwritten(t *testing.T) {
	t.Parallel()
	for name, c := range mistakes() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			record, a, b := new(raidstorage.MemoryRegister), t.TempDir(), t.TempDir()
			m := openMirror(t, record, fileWith(a, c.written), fileWith(b, c.written))
			storagetest.Commit(t, m, map[storage.OID]string{1: "one"})
			testutil.Must(t, m.Close())
			before := readFile(t, dataFile(a))

			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second) // less than Open would retry
			defer cancel()
			_, err := raidstorage.Open(ctx, raidstorage.Config{Membership: record, Backends: []storage.Backend{fileWith(a, c.opened), fileWith(b, c.opened)}})
			if err == nil || ctx.Err() != nil {
				t.Fatalf("with the mistake on both backends, Open returns %v, and its context has %v", err, ctx.Err())
			}
			if c.opened != nil {
				wantError(t, err, "another codec or key")
			} else {
				wantError(t, err, needsCodec)
			}

			m = openMirror(t, record, fileWith(a, c.opened), fileWith(b, c.written))
			storagetest.Commit(t, m, map[storage.OID]string{2: "two"})
			if err := m.Recover(t.Context(), filepath.Base(a)); err == nil {
				t.Error("the backend has joined")
			}
			wantRecord(t, m, 1, "one")
			testutil.Must(t, m.Close())
			if !bytes.Equal(readFile(t, dataFile(a)), before) {
				t.Fatal("the file has changed")
			}

			m = openMirror(t, record, fileWith(a, c.written), fileWith(b, c.written))
			testutil.Must(t, errors.Join(m.Recover(t.Context(), filepath.Base(a)), m.Remove(t.Context(), filepath.Base(b))))
			wantRecord(t, m, 1, "one")
			wantRecord(t, m, 2, "two")
		})
	}
}

const needsCodec = "needs that codec"

// Without rule V23: The codec is left out, and the start is forced or the state directory is lost. Clients load
// ciphertext, and their commits put plain text into the encrypted file.
func TestMirrorRefusesABackendWithoutItsCodec(t *testing.T) {
	t.Parallel()
	for _, hasIdentity := range []bool{true, false} {
		record, a, b := new(raidstorage.MemoryRegister), t.TempDir(), t.TempDir()
		file := func(dir string, c raidstorage.Codec) storage.Backend {
			backend := fileWith(dir, c)
			if !hasIdentity {
				backend.Identity = ""
			}
			return backend
		}
		m := openMirror(t, record, file(a, xor(1)), file(b, xor(1)))
		tid := storagetest.Commit(t, m, map[storage.OID]string{1: "one", 2: "two"})
		storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) error { return txn.Delete(t.Context(), 2, tid) })
		testutil.Must(t, m.Close())

		both, force := []storage.Backend{file(a, nil), file(b, nil)}, []string{filepath.Base(a)}
		for _, cfg := range []raidstorage.Config{
			{Backends: both, Membership: record},
			{Backends: both, Membership: record, Force: force},
			{Backends: both, Membership: new(raidstorage.MemoryRegister)},
			{Backends: both, Membership: new(raidstorage.MemoryRegister), Force: force},
		} {
			m, err := raidstorage.Open(t.Context(), cfg)
			if err == nil {
				testutil.Must(t, m.Close())
			} else if refused, ok := errors.AsType[*raidstorage.StartError](err); !ok || refused.Forcible {
				t.Errorf("the error is no refusal, or recommends Force: %v", err)
			}
			wantError(t, err, needsCodec)
		}
		m = openMirror(t, record, file(a, nil), file(b, xor(1)))
		wantError(t, m.Recover(t.Context(), filepath.Base(a)), needsCodec)
		testutil.Must(t, m.Close())
		wantRecord(t, open(t, file(a, xor(1))), 1, "one")
	}
}

func TestMirrorAcceptsRecordsThatResembleEncodedOnes(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := open(t, fileIn(dir))
	storagetest.Commit(t, s, map[storage.OID]string{1: ".rs1 is a name"})
	testutil.Must(t, s.Close())
	wantRecord(t, openMirror(t, new(raidstorage.MemoryRegister), fileIn(dir)), 1, ".rs1 is a name")
}

func TestMirrorBelowACodecStartsWithoutItsRecord(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	nested := raidstorage.WithCodec(storage.Backend{Name: "nested", Open: func(ctx context.Context) (storage.Storage, error) {
		return raidstorage.Open(ctx, raidstorage.Config{Membership: new(raidstorage.MemoryRegister), Backends: []storage.Backend{fileIn(dir)}})
	}}, xor(1))
	s := open(t, nested)
	storagetest.Commit(t, s, map[storage.OID]string{1: "one"})
	testutil.Must(t, s.Close())
	wantRecord(t, open(t, nested), 1, "one")
}

func TestMirrorWhoseClientHasACodecRestartsAndRecovers(t *testing.T) {
	t.Parallel()
	record, a, b := new(raidstorage.MemoryRegister), t.TempDir(), t.TempDir()
	m := openMirror(t, record, fileIn(a), fileIn(b))
	storagetest.Commit(t, open(t, raidstorage.WithCodec(opening(m), xor(1))), map[storage.OID]string{1: "one"})
	testutil.Must(t, errors.Join(m.Disable(t.Context(), filepath.Base(b), "maintenance"), m.Close()))
	m = openMirror(t, record, fileIn(a), fileIn(b))
	testutil.Must(t, m.Recover(t.Context(), filepath.Base(b)))
	wantRecord(t, open(t, raidstorage.WithCodec(opening(m), xor(1))), 1, "one")
}

func TestDamageAtAnEndOfTheOnlyLogCostsOneObject(t *testing.T) {
	t.Parallel()
	for _, damaged := range []storage.OID{1, 3} {
		record, dir := new(raidstorage.MemoryRegister), t.TempDir()
		m := openMirror(t, record, fileWith(dir, xor(0)))
		for oid := storage.OID(1); oid <= 3; oid++ {
			storagetest.Commit(t, m, map[storage.OID]string{oid: "record " + oid.String()})
		}
		testutil.Must(t, m.Close())
		contents := readFile(t, dataFile(dir))
		contents[bytes.Index(contents, []byte("record "+damaged.String()))] ^= 1
		testutil.Must(t, os.WriteFile(dataFile(dir), contents, 0))
		testutil.Must(t, os.Remove(dataFile(dir)+".sums")) // so that the damage reaches the codec

		alone := []storage.Backend{fileWith(dir, xor(0))}
		for _, cfg := range []raidstorage.Config{
			{Backends: alone, Membership: record, Force: []string{filepath.Base(dir)}},
			{Backends: alone, Membership: record},
			{Backends: alone, Membership: new(raidstorage.MemoryRegister)},
		} {
			m, err := raidstorage.Open(t.Context(), cfg)
			testutil.Must(t, err)
			_, err = storage.Load(t.Context(), m, damaged)
			wantError(t, err, "unreadable record")
			wantRecord(t, m, 2, "record "+storage.OID(2).String())
			if cfg.Membership != raidstorage.Register(record) { // until then, the damaged transaction must stay the last
				storagetest.Commit(t, m, map[storage.OID]string{4: "later"})
			}
			testutil.Must(t, m.Close())
		}
	}
}

func TestWrongKeyIsNoticedIfTheLogEndsInADeletion(t *testing.T) {
	t.Parallel()
	memory := memstorage.Backend("mem")
	s := open(t, raidstorage.WithCodec(memory, xor(1)))
	tid := storagetest.Commit(t, s, map[storage.OID]string{1: "one", 2: "two"})
	storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Delete(t.Context(), 1, tid) })
	_, err := raidstorage.WithCodec(memory, xor(2)).Open(t.Context())
	wantError(t, err, "another codec or key")
}

func TestDamagedRecordIsRepairedInPlaceFromAnyBackend(t *testing.T) {
	t.Parallel()
	for name, other := range map[string]raidstorage.Codec{"same key": xor(1), "other key": xor(2), "plain": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			record, a, b := new(raidstorage.MemoryRegister), t.TempDir(), t.TempDir()
			m := openMirror(t, record, fileWith(a, xor(1)), fileWith(b, other))
			only := strings.Repeat("the only record ", 1000) // its damage must not pass for a wrong key
			storagetest.Commit(t, m, map[storage.OID]string{1: only})
			testutil.Must(t, m.Close())
			intact := readFile(t, dataFile(a))
			damaged := slices.Clone(intact)
			damaged[len(damaged)/2] ^= 1
			testutil.Must(t, os.WriteFile(dataFile(a), damaged, 0))

			m = openMirror(t, record, fileWith(a, xor(1)), fileWith(b, other))
			for range 4 {
				wantRecord(t, m, 1, only)
			}
			_, err := m.Verify(t.Context(), raidstorage.VerifyOptions{})
			testutil.Must(t, err)
			if status := m.Status(); status.Condition != raidstorage.Optimal || !bytes.Equal(readFile(t, dataFile(a)), intact) {
				t.Errorf("the file was not repaired in place; the mirror is %v: %s", status.Condition, status.Reason)
			}
		})
	}
}

func TestWrongRecordIsRepairedThroughTheCodec(t *testing.T) {
	t.Parallel()
	s := open(t, raidstorage.WithCodec(filestorage.Backend("file", dataFile(t.TempDir()), filestorage.Options{}), xor(1)))
	tid := storagetest.Commit(t, s, map[storage.OID]string{1: "wrong"})
	file := storage.Forwarder{Inner: s}
	if proof, err := file.Prove(t.Context(), tid, &storage.Record{OID: 1, Data: []byte("wrong")}); proof != storage.ProofRight {
		t.Errorf("the checksum with the committed record: %v, %v", proof, err)
	}
	_, err := file.MendRecord(t.Context(), 1, tid, []byte("wrong"), []byte("right"))
	testutil.Must(t, err)
	wantRecord(t, s, 1, "right")
}

const blobRecord = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."

func TestCopyNoticesALostBlob(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := open(t, fileWith(dir, xor(1)))
	storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), strings.NewReader("blob"))
	})
	testutil.Must(t, os.RemoveAll(filepath.Join(dir, "blobs", "0x00")))
	if _, err := raidstorage.Copy(t.Context(), memstorage.New("copy"), s, raidstorage.CopyOptions{}); err == nil {
		t.Error("Copy has omitted the blob")
	}
}

// The file cannot tell that the stored records need blobs.
func TestBackendRejoinsWithItsBlobs(t *testing.T) {
	t.Parallel()
	for _, data := range []string{blobRecord, "a record in the program's own format"} {
		record, a, b := new(raidstorage.MemoryRegister), t.TempDir(), t.TempDir()
		m := openMirror(t, record, fileWith(a, xor(1)), fileWith(b, xor(1)))
		storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, 1, 0, []byte(data), strings.NewReader("blob"))
		})
		testutil.Must(t, errors.Join(m.Close(), os.RemoveAll(filepath.Join(a, "blobs"))))
		m = openMirror(t, record, fileWith(a, xor(1)), fileWith(b, xor(1)))
		testutil.Must(t, errors.Join(m.Recover(t.Context(), filepath.Base(a)), m.Close()))
		if log, err := storagetest.Log(t.Context(), open(t, fileWith(a, xor(1)))); err != nil || log[0].Records[0].Blob != "blob" {
			t.Errorf("the backend has rejoined with %v, %v", log, err)
		}
	}
}

func TestVerificationReportsABlobThatAllBackendsHaveLost(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	m := openMirror(t, new(raidstorage.MemoryRegister), fileWith(dir, xor(1)))
	storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), strings.NewReader("blob"))
	})
	testutil.Must(t, os.RemoveAll(filepath.Join(dir, "blobs", "0x00")))
	if report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{}); err != nil || report.LostBlobs == nil {
		t.Errorf("verification: %+v, %v", report, err)
	}
}

func TestShortRecordAfterABlobHasNoBlob(t *testing.T) {
	t.Parallel()
	s := open(t, fileWith(t.TempDir(), xor(1)))
	storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte("with"), strings.NewReader("blob"))
	})
	storagetest.Commit(t, s, map[storage.OID]string{1: "without"})
	mistake := storagetest.Commit(t, s, map[storage.OID]string{1: "mistake"})
	storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(t.Context(), txn, mistake) })
	_, err := storagetest.Log(t.Context(), s)
	testutil.Must(t, err)
}

// numbers is the References function for records that are lists of oids. Like many, it ignores what it cannot read.
func numbers(record []byte) (oids []storage.OID, _ error) {
	for field := range strings.FieldsSeq(string(record)) {
		if n, err := strconv.Atoi(field); err == nil {
			oids = append(oids, storage.OID(n))
		}
	}
	return oids, nil
}

func fileOfNumbers(dir string) storage.Backend {
	return filestorage.Backend(filepath.Base(dir), dataFile(dir), filestorage.Options{References: numbers, Durability: filestorage.NoSync})
}

func commitNumbers(t *testing.T, s storage.Storage) storage.PackOptions {
	return storage.PackOptions{Through: storagetest.Commit(t, s, map[storage.OID]string{0: "1", 1: "in use", 2: "garbage"}), GC: true}
}

func TestOwnReferencesFunctionGetsDecodedRecords(t *testing.T) {
	t.Parallel()
	memory := memstorage.New("mem")
	memory.References = numbers
	for _, b := range []storage.Backend{fileOfNumbers(t.TempDir()), opening(memory)} {
		s := open(t, raidstorage.WithCodec(raidstorage.WithCodec(b, xor(64)), deflate()))
		testutil.Must(t, storage.Forwarder{Inner: s}.Pack(t.Context(), commitNumbers(t, s)))
		wantRecord(t, s, 1, "in use")
		wantRecord(t, s, 2, "")
	}
}

func TestPackWithoutTheCodecRemovesNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := open(t, raidstorage.WithCodec(fileOfNumbers(dir), xor(64)))
	opts := commitNumbers(t, s)
	testutil.Must(t, s.Close())
	for _, b := range []storage.Backend{fileOfNumbers(dir), fileIn(dir)} {
		file := open(t, b)
		wantError(t, storage.Forwarder{Inner: file}.Pack(t.Context(), opts), "cannot collect garbage")
		testutil.Must(t, file.Close())
	}
	wantRecord(t, open(t, raidstorage.WithCodec(fileOfNumbers(dir), xor(64))), 1, "in use")
}

// foreign is a backend of another package, which cannot be given a decoder.
type foreign struct {
	storage.Storage
	packer
}

type packer interface {
	storage.StagedPacker
	storage.RecordIterator
}

func TestForeignBackendDoesNotLookForGarbage(t *testing.T) {
	t.Parallel()
	newForeign := func() storage.Backend {
		memory := memstorage.New("foreign")
		return raidstorage.WithCodec(opening(foreign{memory, memory}), xor(64))
	}
	alone := storage.Forwarder{Inner: open(t, newForeign())}
	opts := commitNumbers(t, alone)
	wantError(t, alone.Pack(t.Context(), opts), "only a file or memory storage")
	_, err := alone.FindGarbage(t.Context(), opts.Through, func(context.Context) error { return nil })
	wantError(t, err, "only a file or memory storage")
	testutil.Must(t, alone.Pack(t.Context(), storage.PackOptions{Through: opts.Through}))

	m := openMirror(t, new(raidstorage.MemoryRegister), newForeign(), fileOfNumbers(t.TempDir()))
	testutil.Must(t, m.Pack(t.Context(), commitNumbers(t, m)))
	if report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{}); err != nil || report.Findings > 0 || len(report.Backends) != 2 {
		t.Errorf("verification: %+v, %v", report, err)
	}
	wantRecord(t, m, 1, "in use")
	wantRecord(t, m, 2, "")
}

func TestFileToolsKeepEncodedRecords(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := open(t, fileWith(dir, xor(1)))
	storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled("root")})
	testutil.Must(t, s.Close())
	_, err := filestorage.Check(t.Context(), dataFile(dir), filestorage.InspectOptions{Found: func(f filestorage.Finding) { t.Error(f) }})
	testutil.Must(t, err)
}
