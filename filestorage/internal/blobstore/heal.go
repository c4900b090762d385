package blobstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A read that fails its check rebuilds the blob from the file's intact chunks and those of the sources, and
// renames the result over the file, whose hard links belong to others. That takes neither the commit lock
// nor the pack lock, which the reader may hold. All its system calls run under the guard.
//
// The sums may be wrong instead, because other programs do not maintain them. They are dropped, without a
// fault, in two cases:
//
//   - The file is longer, and begins with the recorded contents. It may have been adopted during a copy.
//   - All sources answer, none has the recorded contents, and one has the file's, which pass its own check.
//     That does not count if it may have copied them from here; see lost.go.

// errChanged means that a blob file was replaced or removed during its repair.
var errChanged = errors.New("the blob file changed during its repair")

// openIntact opens a blob after checking all of it, and repairs it if the mode of ctx allows. The result has
// no sums if they were wrong, or no copy satisfies them. begun holds the sums of the chunks that the caller
// has already passed on.
func (s *Store) openIntact(ctx context.Context, name Name, begun []uint32) (*summedFile, error) {
	if heal.ModeOf(ctx) != heal.Strict { // two backends that repair one blob must not wait for each other
		unlock, err := s.lockBlob(ctx, name)
		if err != nil {
			return nil, err
		}
		defer unlock()
	}
	const attempts = 3
	for range attempts {
		f, err := s.openSummed(ctx, name, false)
		if err != nil {
			return nil, err
		}
		usable, err := s.examine(ctx, f, begun)
		if usable {
			return f, nil
		}
		if s.release(f.File); err != nil && !errors.Is(err, errChanged) {
			return nil, err
		}
	}
	return nil, s.corrupt(name, "the blob file does not match its checksum after a repair")
}

// lockBlob makes the readers of one blob share a repair. A waiting reader makes no progress, so it turns to
// another backend before its caller takes this one for hung.
func (s *Store) lockBlob(ctx context.Context, name Name) (unlock func(), _ error) {
	var expired <-chan time.Time
	if timeout := s.opts.ReadTimeout(); timeout > 0 {
		expired = time.After(timeout / 2)
	}
	mine := make(chan struct{})
	for {
		other, held := s.healing.LoadOrStore(name, mine)
		if !held {
			return func() { s.healing.Delete(name); close(mine) }, nil
		}
		select {
		case <-other.(chan struct{}):
		case <-expired:
			return nil, s.postponed(name, "it is being repaired")
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// postponed returns a refusal, after which a mirror tries another backend without faulting this one.
func (s *Store) postponed(name Name, reason string) error {
	return &storage.UnavailableError{Err: fmt.Errorf("storage %s: the blob of object %v at %v does not match its checksum, and %s", s.opts.DataFile, name.OID, name.TID, reason)}
}

// examine reports whether the reader may use f. If not, and there is no error, it has replaced the file.
func (s *Store) examine(ctx context.Context, f *summedFile, begun []uint32) (usable bool, _ error) {
	if f.want == nil && len(begun) == 0 {
		return true, nil
	}
	found, err := s.scan(ctx, f)
	crcs := cmp.Or(f.want, &found.have).crcs
	switch strict := heal.ModeOf(ctx) == heal.Strict; {
	case err != nil:
		return false, s.opts.IOError("read blob", err)
	case !slices.Equal(begun, crcs[:min(len(begun), len(crcs))]):
		return false, s.corrupt(f.name, "the blob file was replaced with other contents while it was read")
	case len(found.bad) == 0 && f.hasRightSize():
		return true, nil
	case len(found.bad) == 0 && strict:
		f.want = nil
		return true, nil
	case len(found.bad) == 0:
		return s.dropSums(ctx, f)
	case strict:
		return false, s.corrupt(f.name, "the blob file does not match its checksum")
	}
	r := &rebuild{s: s, f: f, scanned: found, missing: maps.Clone(found.bad), buf: make([]byte, chunkSize)}
	defer r.discard()
	return r.run(ctx)
}

// dropSums forgets sums that do not describe f. Its results are those of examine.
func (s *Store) dropSums(ctx context.Context, f *summedFile) (usable bool, _ error) {
	table := s.dir.table
	if err := s.ifUnchanged(ctx, f, func() error { table.report(table.put(f.name, nil)); return nil }); err != nil {
		return false, err
	}
	s.opts.Log.Info("dropped the outdated checksums of a blob", "backend", s.opts.DataFile, "oid", f.name.OID, "tid", f.name.TID)
	f.want = nil
	return true, nil
}

// write runs fn under the guard, unless the store is closed. fn must be harmless if it is abandoned.
func (s *Store) write(ctx context.Context, fn func() error) error {
	return s.disk.Do(ctx, s.opts.ReadTimeout(), func() error {
		if err := s.enter(); err != nil {
			return err
		}
		defer s.calls.Done()
		return fn()
	})
}

// ifUnchanged runs fn while f is the file of its blob, or else returns errChanged.
func (s *Store) ifUnchanged(ctx context.Context, f *summedFile, fn func() error) error {
	return s.write(ctx, func() error {
		s.replacing.Lock()
		defer s.replacing.Unlock()
		if now, err := s.dir.stamp(f.Name()); err != nil || now != stampOf(f.info) {
			return cmp.Or(err, errChanged)
		}
		return fn()
	})
}

// rebuild is one attempt to repair a blob.
type rebuild struct {
	s *Store
	f *summedFile
	scanned
	missing map[int]bool // the bad chunks that no source has supplied yet
	buf     []byte

	source        string // has supplied a chunk
	sizeConfirmed bool   // a source has the recorded contents, and no more
	confirmed     bool   // a source has the contents of f, and finds them intact
	knownLost     bool   // an earlier read has found no intact copy for the same contents
	disputed      bool   // a source has the recorded contents, and finds them damaged
	unreachable   error

	temp     *os.File
	written  int   // chunks
	writeErr error // does not end the search, whose result decides the outcome
}

// run repairs the blob and reports the fault. Its results are those of examine.
func (r *rebuild) run(ctx context.Context) (usable bool, err error) {
	s, f := r.s, r.f
	if err := s.write(ctx, func() error { return nil }); err != nil { // a closed store has no peers
		return false, err
	}
	if err := r.recallLoss(ctx); err != nil {
		return false, err
	}
	r.search(ctx)
	if len(r.missing) == 0 {
		err = r.replace(ctx)
	} else if err := s.ifUnchanged(ctx, f, func() error { return nil }); err != nil { // a pack also removes the other copies
		return false, err
	}
	interrupted := errors.Is(err, errChanged) || errors.Is(err, storage.ErrClosed) || errors.Is(err, context.DeadlineExceeded) || readers.IsLocal(err)
	switch {
	case len(r.missing) == 0 && err == nil:
		r.report(heal.Repaired, nil)
		return false, nil
	case ctx.Err() != nil:
		return false, ctx.Err()
	case interrupted:
		return false, s.opts.IOError("repair blob", err)
	case osfile.IsRefused(err): // no reason for a resync (rule D5)
		r.report(heal.Postponed, err)
		return false, s.postponed(f.name, "it cannot be rewritten: "+err.Error())
	case err != nil:
		r.report(heal.Unrepairable, err)
		return false, s.corrupt(f.name, "the blob file does not match its checksum, and cannot be rewritten: "+err.Error())
	case r.unreachable != nil:
		r.report(heal.Postponed, r.unreachable)
		return false, s.postponed(f.name, "another copy is unreachable: "+r.unreachable.Error())
	case r.confirmed && !r.knownLost:
		return s.dropSums(ctx, f)
	}
	if err := r.recordLoss(ctx); err != nil {
		return false, err
	}
	r.report(heal.Lost, nil)
	f.want = nil
	return true, nil
}

func (r *rebuild) report(outcome heal.Outcome, err error) {
	bad, f := slices.Sorted(maps.Keys(r.bad)), r.f
	from, to := int64(bad[0])*chunkSize, min(int64(bad[len(bad)-1]+1)*chunkSize, f.want.size)
	log := r.s.opts.Log.With("backend", r.s.opts.DataFile, "oid", f.name.OID, "tid", f.name.TID, "outcome", outcome)
	if err != nil {
		log = log.With("err", err)
	}
	log.Warn("blob failed its checksum")
	fault := heal.Fault{Path: f.Name(), Offset: from, Length: to - from, Blob: true, OID: f.name.OID, TID: f.name.TID,
		ReadError: r.readError, Outcome: outcome, Source: r.source}
	if outcome == heal.Lost || r.knownLost && outcome == heal.Postponed {
		fault.Sums = r.bequest()
	}
	r.s.opts.Peers.Report(fault)
}

// search reads the sources until no chunk is missing.
func (r *rebuild) search(ctx context.Context) {
	for source, err := range r.s.opts.Peers.Sources(ctx) {
		if err == nil {
			err = r.try(ctx, source)
		}
		if r.unreachable == nil {
			r.unreachable = err
		}
		if len(r.missing) == 0 || ctx.Err() != nil {
			return
		}
	}
}

// try returns an error if source is unreachable.
func (r *rebuild) try(ctx context.Context, source heal.Source) error {
	theirs, err := r.fetch(heal.WithMode(ctx, heal.Strict), source)
	r.confirmed = r.confirmed || !r.readError && theirs.equal(&r.have)
	_, damaged := errors.AsType[*storage.CorruptError](err)
	_, missing := errors.AsType[*storage.NotFoundError](err)
	_, unsupported := errors.AsType[*storage.UnsupportedError](err)
	if damaged && len(r.missing) > 0 {
		needed := maps.Clone(r.missing)
		theirs, _ = r.fetch(heal.WithMode(ctx, heal.Unchecked), source) // it may be damaged in other chunks
		if theirs.equal(r.f.want) && !r.knownLost && !r.readError {     // our sums may describe a copy of its damage
			if _, err := r.fetch(heal.WithMode(ctx, heal.Strict), source); err != nil { // or it was repaired meanwhile
				r.missing, r.source, r.disputed = needed, "", true
			}
		}
	}
	if damaged || missing || unsupported {
		return nil
	}
	return err
}

// fetch takes the missing chunks that source has. If it reads the whole blob, it returns its sums.
func (r *rebuild) fetch(ctx context.Context, source heal.Source) (*sums, error) {
	blob, err := source.OpenBlob(ctx, r.f.name.OID, r.f.name.TID)
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	theirs, want := new(sums), r.f.want
	stopsEarly := len(r.missing) > 0 && heal.ModeOf(ctx) == heal.Strict // the other reads of try judge the whole blob
	for i := 0; ctx.Err() == nil; i++ {
		b, err := readFull(ctx, blob, r.buf)
		theirs.add(b)
		if r.missing[i] && want.matches(i, b) {
			delete(r.missing, i)
			r.source = source.Name()
			r.put(ctx, int64(i)*chunkSize, b[:want.chunkLen(i)])
		}
		switch size := r.f.info.Size(); {
		case err == io.EOF:
			r.sizeConfirmed = r.sizeConfirmed || theirs.equal(want)
			return theirs, nil
		case err != nil:
			return nil, err
		case len(r.missing) == 0 && size <= want.size && stopsEarly, theirs.size > max(size, want.size):
			return nil, nil
		}
	}
	return nil, ctx.Err()
}

// readFull fills buf. Unlike io.ReadFull, it distinguishes the end of a blob from that of a broken stream.
func readFull(ctx context.Context, blob io.Reader, buf []byte) (_ []byte, err error) {
	filled := 0
	for n, empty := 0, 0; filled < len(buf) && err == nil; filled += n {
		if n, err = blob.Read(buf[filled:]); n > 0 {
			empty = 0
			deadline.Report(ctx)
		} else if empty++; empty == maxEmptyReads && err == nil {
			err = io.ErrNoProgress
		}
	}
	return buf[:filled], err
}

// chunksPerSync keeps each fsync of a repair well within the read timeout.
const chunksPerSync = 16

// put writes a chunk of the replacement.
func (r *rebuild) put(ctx context.Context, off int64, b []byte) {
	s, oid := r.s, r.f.name.OID
	if r.temp == nil && r.writeErr == nil {
		r.temp, r.writeErr = diskguard.Call(ctx, s.disk, s.opts.ReadTimeout(), func() (*os.File, error) { return s.createBlob(ctx, oid, false) }, s.discardTemp)
	}
	if r.writeErr != nil {
		return
	}
	_, r.writeErr = s.disk.WriteAt(ctx, s.opts.ReadTimeout(), r.temp, b, off)
	if r.written++; r.writeErr == nil && r.written%chunksPerSync == 0 {
		r.writeErr = s.write(ctx, func() error { return s.syncContents(oid, r.temp) })
	}
}

// replace adds the intact chunks of the file to the replacement, and puts that in its place.
func (r *rebuild) replace(ctx context.Context) error {
	s, f := r.s, r.f
	for i := 0; i < len(f.want.crcs) && r.writeErr == nil; i++ {
		if r.bad[i] {
			continue
		}
		b, err := s.readChunk(ctx, f.File, r.buf, i)
		if err != nil && !isBadSector(err) {
			return err
		}
		if !f.want.matches(i, b) {
			return errChanged
		}
		r.put(ctx, int64(i)*chunkSize, b[:f.want.chunkLen(i)])
	}
	// The sums may cover only the beginning, so the rest stays unless a source ends where they do.
	for off := f.want.size; off < f.info.Size() && !r.sizeConfirmed && r.writeErr == nil; off += chunkSize {
		b := r.buf[:min(chunkSize, f.info.Size()-off)]
		if _, err := s.disk.ReadAt(ctx, s.opts.ReadTimeout(), f, b, off); err != nil {
			return err
		}
		r.put(ctx, off, b)
	}
	err := r.writeErr
	if err == nil {
		err = s.write(ctx, func() error { return s.syncBlob(f.name.OID, r.temp) })
	}
	if err == nil {
		err = s.ifUnchanged(ctx, f, func() error { return s.dir.move(r.temp.Name(), f.Name()) })
	}
	if err == nil {
		err = s.write(ctx, func() error { return ignoreMissing(s.dir.syncDir(filepath.Dir(f.Name()))) })
	}
	return err
}

func (r *rebuild) discard() {
	if r.temp != nil {
		_ = r.s.disk.Release(func() error { r.s.discardTemp(r.temp); return nil })
	}
}

func (s *Store) discardTemp(f *os.File) {
	_ = f.Close() // it was synced, or is not used
	s.removeTempBlob(f.Name())
}
