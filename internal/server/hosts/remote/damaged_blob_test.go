package remote_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func (p *pair) commitBlob(m storage.Storage, oid storage.OID, contents string) (file string) {
	tid := storagetest.Transact(p.T, m, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(p.Context(), txn, oid, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader(contents))
	})
	return filepath.Join("blobs", blobdir.File(blobdir.Bushy, oid, tid))
}

func (p *pair) replaceFile(host int, file, contents string) {
	path := filepath.Join(p.dirs[host], file)
	noError(p.T, errors.Join(os.Remove(path), os.WriteFile(path, []byte(contents), 0o400)))
}

func (p *pair) verifyBlobs(m *raidstorage.Mirror) raidstorage.VerifyReport {
	report, err := m.Verify(p.Context(), raidstorage.VerifyOptions{Blobs: true, Repair: true, NoReferences: true})
	noError(p.T, err)
	return report
}

func TestDamagedBlobsKeepTheirSumsBetweenHosts(t *testing.T) {
	t.Parallel()
	for _, lacks := range []string{"nothing", "bytes"} { // a byte copy, and one of records
		t.Run(lacks, func(t *testing.T) {
			p := newPairIn(t, testutil.MemoryDir)
			m := p.lead("three", nil)
			defer m.Close() // before the second port
			p.replaceSecondDisk(m)
			address := serve(t, func(l net.Listener) net.Listener { return oldHostListener{l, lacks} }, map[string]*remote.Exporter{"main/two": p.exporters["two"]})
			p.mu.Lock()
			p.ports["two"] = address
			p.mu.Unlock()
			var files []string
			for i, size := range []int{0, 5, 300 << 10} {
				files = append(files, p.commitBlob(m, storage.OID(10+i), "intact"))
				p.replaceFile(0, files[i], strings.Repeat("b", size))
				p.commitBlob(m, storage.OID(20+i), "stays intact")
				storagetest.Commit(t, m, map[storage.OID]string{1: strings.Repeat("x", 150<<10)})
			}
			p.wantByteCopy(m, files...)
			if r := p.verifyBlobs(m); r.Findings != 6 {
				t.Errorf("findings after the resync: %+v", r)
			}
			for _, file := range files {
				noError(t, os.Remove(filepath.Join(p.dirs[1], file)))
			}
			noError(t, os.Truncate(filepath.Join(p.dirs[1], "Data.fs.blobsums"), 0))
			p.verifyBlobs(m)
			p.wantByteCopy(m, files...)
			if r := p.verifyBlobs(m); r.Findings != 6 {
				t.Errorf("findings after the copy of missing files: %+v", r)
			}
		})
	}
}

// hugeDamage has a damaged blob whose sums exceed the limit of a message.
type hugeDamage struct{ *echo }

func (hugeDamage) OpenBlob(ctx context.Context, _ storage.OID, _ storage.TID) (io.ReadCloser, error) {
	return io.NopCloser(readers.Failed{Err: heal.EndOfBlob(ctx, &heal.DamagedBlobError{Sums: strings.Repeat("1", 2<<20)})}), nil
}

func TestSumsOfAnySizeReachTheLeader(t *testing.T) {
	t.Parallel()
	host := dial(t, new(fillLink).serve(t, func(context.Context) (storage.Storage, error) { return hugeDamage{newEcho("", nil)}, nil }))
	_, err := mirrorfixture.ReadBlob(storage.Forwarder{Inner: host}.OpenBlob(heal.ForCopy(t.Context()), 1, 1))
	if damage := heal.DamageOf(err); damage == nil || len(damage.Sums) != 2<<20 {
		t.Fatal(err)
	}
}

func TestOldBlobsOfAnotherHostAreASource(t *testing.T) {
	t.Parallel()
	p := newPairIn(t, testutil.MemoryDir)
	m := p.lead("three", nil)
	missing, damaged := p.commitBlob(m, 10, "intact"), p.commitBlob(m, 11, "intact")
	storagetest.Commit(t, m, map[storage.OID]string{1: "first"})
	noError(t, m.Pack(t.Context(), storage.PackOptions{Through: storagetest.Commit(t, m, map[storage.OID]string{1: "second"})}))
	noError(t, os.RemoveAll(filepath.Join(p.dirs[0], "blobs.old")))
	for host, dir := range p.dirs {
		noError(t, os.Remove(filepath.Join(dir, missing)))
		p.replaceFile(host, damaged, fmt.Sprint("damage ", host))
	}
	report := p.verifyBlobs(m)
	for _, dir := range p.dirs {
		for _, file := range []string{missing, damaged} {
			if got, err := os.ReadFile(filepath.Join(dir, file)); string(got) != "intact" {
				t.Errorf("%s: %q, %v after %+v", file, got, err, report)
			}
		}
	}
}
