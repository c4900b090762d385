//go:build long && linux

package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const (
	healedBlob    = "the blob that rots"
	untouchedBlob = "the blob that stays"
	crashBlobSums = crashData + blobdir.SumsSuffix
	crashDamaged  = crashData + ".damaged"
)

// heals damages two records and a blob, and reads them, which repairs them from a peer. The first record begins a
// file of set-aside blocks, and the second is appended to it.
func (w *crashWork) heals() {
	ctx := context.Background()
	s := w.open()
	c := w.committer(s, 0)
	texts := []string{strings.Repeat("the first text, ", 600), strings.Repeat("the second text, ", 600)}
	for i, text := range texts {
		c.transaction(false, false, func(txn storage.Txn) {
			w.must(txn.Store(ctx, storage.OID(i), 0, []byte(storagetest.Pickled(text))))
			w.must(txn.Store(ctx, storage.OID(10+i), 0, []byte(storagetest.Pickled(region[:2*logfile.BlockSize]))))
		})
	}
	tid := c.transaction(false, false, func(txn storage.Txn) {
		w.must(storage.StoreBlob(ctx, txn, 2, 0, []byte(blobPickle), strings.NewReader(healedBlob)))
		w.must(storage.StoreBlob(ctx, txn, 3, 0, []byte(blobPickle), strings.NewReader(untouchedBlob)))
	})
	path, err := s.BlobPath(ctx, 2, tid)
	w.must(err)
	w.must(s.Close())
	w.must(osfile.SyncParent(w.path)) // the name of the saved sums is durable long before anything rots
	w.mark("intact", "files")

	dir := w.t.TempDir()
	w.must(os.CopyFS(dir, os.DirFS(filepath.Dir(w.path))))
	peer, err := filestorage.Open(ctx, filepath.Join(dir, crashData), crashWorkload{blobs: true}.options(dir, w.seed))
	w.must(err)
	defer peer.Close()
	w.peers.Copies = []*filestorage.Storage{peer}

	for _, text := range texts {
		w.overwrite(w.path, text, strings.ToUpper(text))
	}
	w.must(os.Chmod(path, 0o600))
	w.overwrite(path, healedBlob, strings.ToUpper(healedBlob))
	w.must(os.Link(filepath.Join(filepath.Dir(w.path), crashBlobSums), w.path+".snapshot")) // so that Open replaces the table
	w.mark("rotten", "files")

	s = w.open()
	for oid := range texts {
		_, err := s.LoadBefore(ctx, storage.OID(oid), storage.MaxTID)
		w.must(err)
	}
	blob, err := s.OpenBlob(ctx, 2, tid)
	w.must(err)
	_, err = io.Copy(io.Discard, blob)
	w.must(errors.Join(err, blob.Close(), s.Close()))
	w.mark("repaired", "files")
}

// After a power failure during a repair from a peer, the damaged bytes are still in their place or set aside, all blobs
// have their sums, and the next reads complete the repair.
func TestRepairFromAPeerSurvivesPowerFailures(t *testing.T) {
	t.Parallel()
	tr := record(t, "heal", seeded.Number(t, envSeed, 1))
	if err := tr.playHeal(int(seeded.Number(t, filefixture.EnvStates, 60))); err != nil {
		tr.fail(t, err)
	}
	t.Logf("%d different states", tr.states)
}

func TestRepairFromAPeerNeedsEachFsync(t *testing.T) {
	t.Parallel()
	tr := record(t, "heal", 1)
	all := tr.ops
	rotten := slices.IndexFunc(all, func(op fsOp) bool { return op.Kind == "mark" && string(op.Data) == "rotten files" })
	for prefix, want := range map[string]error{
		crashDamaged: errBlockNotKept, filepath.Join(crashBlobs, setaside.BlobDir): errBlobNotKept, crashBlobSums: errDamageRead,
	} {
		tr.ops, tr.states = all, 0
		clear(tr.seen)
		tr.ops = tr.without(func(i int, op fsOp) bool { return i > rotten && isSync(op) && strings.HasPrefix(op.Path, prefix) })
		if err := tr.playHeal(statesPerRecord); !errors.Is(err, want) {
			t.Errorf("without the fsyncs of %s: %v, want %q", prefix, err, want)
		}
	}
}

var (
	errBlockNotKept = errors.New("a block was replaced, and is not set aside")
	errBlobNotKept  = errors.New("the blob was replaced, and is not set aside")
	errDamageRead   = errors.New("damaged data was read")
)

// healOracle judges the crash states of the workload "heal".
type healOracle struct {
	intact, rotten image
	store          crashStore
	log            []loggedTxn
}

// playHeal examines the crash states from the damage on, in whole passes.
func (tr *crashTrial) playHeal(states int) error {
	marked, p := make(map[string]image), newPowerFS(tr.ops)
	for i, op := range tr.ops {
		if p.apply(i); op.Kind == "mark" {
			marked[string(op.Data)] = p.completeImage()
		}
	}
	o := healOracle{intact: marked["intact files"], rotten: marked["rotten files"], store: tr.store(), log: tr.logs[0]}
	peerDir := tr.dir + "-peer"
	if err := o.intact.place(peerDir); err != nil {
		return err
	}
	peer, err := crashStore{dir: peerDir, opts: crashWorkload{blobs: true}.options(peerDir, tr.seed)}.openUnlocked()
	if err != nil {
		return err
	}
	defer peer.Close()
	o.store.peers.Copies = []*filestorage.Storage{peer}

	for pass := 0; pass < maxPasses && tr.states < states; pass++ {
		p, phase := newPowerFS(tr.ops), ""
		for i, op := range tr.ops {
			if p.apply(i); op.Kind == "mark" {
				phase, _, _ = strings.Cut(string(op.Data), " ")
			}
			if phase != "rotten" && phase != "repaired" {
				continue
			}
			im := p.sample(rand.New(rand.NewPCG(tr.seed, uint64(pass)<<32|uint64(i))))
			err := o.keepsDamage(im)
			if phase == "repaired" {
				err = errors.Join(err, o.isRepaired(im))
			}
			if _, known := tr.seen[im.sum()]; !known && err == nil {
				tr.seen[im.sum()], tr.states = nil, tr.states+1
				err = o.recovers(im)
			}
			if err != nil {
				return fmt.Errorf("pass %d, after operation %d: %w", pass, i, tr.explain(i, err))
			}
		}
	}
	return nil
}

// find returns a file whose path begins with prefix, and that contains part. It returns "" if there is none.
func (im image) find(prefix, part string) string {
	for path, content := range im {
		if strings.HasPrefix(path, prefix) && bytes.Contains(content, []byte(part)) {
			return path
		}
	}
	return ""
}

// keepsDamage returns an error if im has lost any of the bytes that the repair replaces.
func (o healOracle) keepsDamage(im image) error {
	offset := 0
	for block := range slices.Chunk(o.rotten[crashData], logfile.BlockSize) {
		entry := fmt.Sprintf("offset %d length %d\n%s\n", offset, len(block), block)
		if !bytes.HasPrefix(im[crashData][offset:], block) && im.find(crashDamaged, entry) == "" {
			return fmt.Errorf("at %d: %w", offset, errBlockNotKept)
		}
		offset += len(block)
	}
	damaged := strings.ToUpper(healedBlob)
	isInPlace := string(im[o.intact.find(crashBlobs, healedBlob)]) == damaged
	if !isInPlace && im.find(filepath.Join(crashBlobs, setaside.BlobDir), damaged) == "" {
		return errBlobNotKept
	}
	return nil
}

func (o healOracle) isRepaired(im image) error {
	for _, path := range []string{crashData, o.intact.find(crashBlobs, healedBlob)} {
		if !bytes.Equal(im[path], o.intact[path]) {
			return fmt.Errorf("%s is not repaired", path)
		}
	}
	return nil
}

// recovers reads all of im, which must repair it. The other blob rots before that, which only its sums can show.
func (o healOracle) recovers(im image) error {
	im = maps.Clone(im)
	im[o.intact.find(crashBlobs, untouchedBlob)] = []byte(strings.ToUpper(untouchedBlob))
	if err := im.place(o.store.dir); err != nil {
		return err
	}
	log, err := o.store.open()
	if err != nil {
		return err
	}
	if !slices.Equal(log, o.log) {
		return errDamageRead
	}
	after, err := imageOf(o.store.dir)
	if err != nil {
		return err
	}
	return errors.Join(o.isRepaired(after), o.keepsDamage(after))
}
