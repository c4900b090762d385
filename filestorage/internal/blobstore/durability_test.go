package blobstore

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// syncedFiles records what the fsyncs of a store have made durable.
type syncedFiles struct {
	mu       sync.Mutex
	names    map[string]fs.FileInfo
	contents []fs.FileInfo
	calls    int
	failing  int // the number of the call that fails, counted from 1
}

func (w *syncedFiles) sync(f *os.File) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.calls++; w.calls == w.failing {
		return syscall.EIO
	}
	info, err := f.Stat()
	if err != nil || !info.IsDir() {
		w.contents = append(w.contents, info)
		return err
	}
	entries, err := os.ReadDir(f.Name())
	for _, e := range entries {
		w.names[filepath.Join(f.Name(), e.Name())], _ = e.Info()
	}
	return err
}

// wantDurable checks that a power cut would leave the file at path, which lies below root.
func (w *syncedFiles) wantDurable(t *testing.T, root, path string) {
	t.Helper()
	file, err := os.Lstat(path)
	testutil.Must(t, err)
	isFile := func(synced fs.FileInfo) bool { return os.SameFile(synced, file) && synced.Size() == file.Size() }
	if !slices.ContainsFunc(w.contents, isFile) {
		t.Errorf("the contents of %s are not durable", path)
	}
	for ; path != root; path = filepath.Dir(path) {
		if now, _ := os.Lstat(path); !os.SameFile(w.names[path], now) {
			t.Errorf("the name %s is not durable", path)
		}
	}
}

func stageRepair(t *testing.T, s *Store, name Name, contents string) (*Repair, error) {
	sum, err := storage.SumBlob(t.Context(), strings.NewReader(contents))
	testutil.Must(t, err)
	return s.StageRepair(t.Context(), name.OID, name.TID, sum, strings.NewReader(contents))
}

// replaceBlob repairs a blob as a verification does.
func replaceBlob(t *testing.T, s *Store, name Name, contents string) (kept string, _ error) {
	stamp, err := s.Stamp(t.Context(), name.OID, name.TID)
	testutil.Must(t, err)
	repair, err := stageRepair(t, s, name, contents)
	if err != nil {
		return "", err
	}
	defer repair.Discard()
	return repair.Place(t.Context(), stamp)
}

// Each way returns the files that it has added to a store with blob one.
func waysToAddAFile() map[string]func(*testing.T, *replica) ([]string, error) {
	far, next := Name{0x10203, 2}, Name{one.OID, 2}
	install := func(t *testing.T, a *replica, deferred bool) func(*Staged) error {
		return func(b *Staged) error {
			if _, err := a.Install(t.Context(), b, far, deferred); err != nil {
				return err
			}
			if !deferred {
				return a.SyncInstalled(t.Context(), []Name{far})
			}
			a.Finish([]*Staged{b})
			return a.SyncDeferred()
		}
	}
	store := func(deferred bool) func(*testing.T, *replica) ([]string, error) {
		return func(t *testing.T, a *replica) ([]string, error) {
			u := Upload{OID: far.OID, Deferred: deferred}
			return []string{a.Path(far.OID, far.TID)}, a.Stage(t.Context(), u, strings.NewReader("new"), install(t, a, deferred))
		}
	}
	return map[string]func(*testing.T, *replica) ([]string, error){
		"commit":          store(false),
		"deferred commit": store(true),
		"directory of a killed process": func(t *testing.T, a *replica) ([]string, error) {
			testutil.Must(t, os.MkdirAll(filepath.Dir(a.Path(far.OID, far.TID)), 0o700))
			clear(a.dir.syncedParents)
			return []string{a.Path(far.OID, far.TID)}, a.dir.linkDurably(a.path(), far)
		},
		"moved file": func(t *testing.T, a *replica) ([]string, error) {
			upload := filepath.Join(t.TempDir(), "upload")
			testutil.Must(t, os.WriteFile(upload, []byte("moved"), 0o600))
			return []string{a.Path(far.OID, far.TID)}, a.StageFile(t.Context(), Upload{OID: far.OID}, upload, install(t, a, false))
		},
		"undo": func(t *testing.T, a *replica) ([]string, error) {
			_, err := a.InstallEarlier(t.Context(), one.TID, next, false)
			return []string{a.Path(next.OID, next.TID)}, errors.Join(err, a.SyncInstalled(t.Context(), []Name{next}))
		},
		"taken blobs": func(t *testing.T, a *replica) ([]string, error) {
			names := []Name{next, far, {far.OID + 1, 2}, {far.OID << 8, 2}}
			var paths []string
			for _, name := range names {
				paths = append(paths, a.Path(name.OID, name.TID))
			}
			return paths, commitTaken(t, a.Store, names)
		},
		"copy in place of a link": func(t *testing.T, a *replica) ([]string, error) {
			to := a.Path(next.OID, next.TID)
			err := a.Hooks().Copy(a.path(), to)
			if err != nil && osfile.Exists(to) {
				t.Error("a copy that may be incomplete has its name")
			}
			return []string{to}, errors.Join(err, a.dir.syncDir(filepath.Dir(to)))
		},
		"repair by a verification": func(t *testing.T, a *replica) ([]string, error) {
			kept, err := replaceBlob(t, a.Store, one, "elected")
			return []string{a.path(), kept}, err
		},
		"repair of a missing blob": func(t *testing.T, a *replica) ([]string, error) {
			_, err := replaceBlob(t, a.Store, far, "elected")
			return []string{a.Path(far.OID, far.TID)}, err
		},
		"repair by a read": func(t *testing.T, a *replica) ([]string, error) {
			overwrite(t, a.path(), "evil")
			if err := a.Verify(t.Context(), one.OID, one.TID); err != nil {
				return nil, err
			}
			return []string{a.path(), a.faults[0].Kept}, nil
		},
		"link to a packed blob": func(t *testing.T, a *replica) ([]string, error) {
			link := a.Path(next.OID, next.TID)
			testutil.Must(t, os.Symlink(a.path(), link))
			_, err := a.BeginSweep(t.Context(), []Name{one}, false)
			return []string{link}, err
		},
		"rescue from the previous pack": func(t *testing.T, a *replica) ([]string, error) {
			old := a.dir.old().file(far.OID, far.TID)
			testutil.Must(t, errors.Join(os.MkdirAll(filepath.Dir(old), 0o700), os.Link(a.path(), old)))
			err := removeOldBlobs(t, a)
			if err != nil && !osfile.Exists(old) {
				t.Error("the old file is gone, although the new one may not last")
			}
			return []string{a.Path(far.OID, far.TID)}, err
		},
		"move from the other layout": func(t *testing.T, a *replica) ([]string, error) {
			lawn := a.dir.otherLayout().file(far.OID, far.TID)
			testutil.Must(t, errors.Join(os.Mkdir(filepath.Dir(lawn), 0o700), os.Link(a.path(), lawn)))
			a.dir.mixed = true
			err := a.unifyLayout(t.Context())
			if err != nil && !osfile.Exists(lawn) {
				t.Error("the old name is gone, although the new one may not last")
			}
			return []string{a.Path(far.OID, far.TID)}, err
		},
		"marker": func(_ *testing.T, a *replica) ([]string, error) {
			return []string{filepath.Join(a.Dir(), blobdir.Marker)}, a.dir.writeMarker(blobdir.Marker, blobdir.Bushy)
		},
	}
}

// commitTaken commits blobs that it stages with Take.
func commitTaken(t *testing.T, s *Store, names []Name) error {
	var blobs []storage.NewBlob
	for _, name := range names {
		blobs = append(blobs, storage.NewBlob{OID: name.OID, Bytes: io.NewSectionReader(strings.NewReader("new"), 0, 3)})
	}
	taken, err := s.Take(t.Context(), blobs)
	if err != nil {
		return err
	}
	for i, name := range names {
		blob, err := taken[i].Open(t.Context())
		testutil.Must(t, err)
		defer blob.Close()
		testutil.Must(t, s.Stage(t.Context(), Upload{OID: name.OID}, blob, func(b *Staged) error {
			_, err := s.Install(t.Context(), b, name, false)
			return err
		}))
	}
	return s.SyncInstalled(t.Context(), names)
}

// watchedReplica returns a replica with blob one, whose fsyncs are recorded.
func watchedReplica(t *testing.T) (*replica, *syncedFiles) {
	a, b := new(replica).start(t, t.TempDir()), new(replica).start(t, t.TempDir())
	w := &syncedFiles{names: make(map[string]fs.FileInfo)}
	a.Hooks().SetSync(w.sync)
	a.others, a.opts.Fail = []*replica{b}, func(string, error) {}
	commit(t, a.Store, one, "good")
	commit(t, b.Store, one, "good")
	w.calls = 0
	return a, w
}

func TestAddedFileIsDurableOrItsFailedSyncIsReported(t *testing.T) {
	for name, add := range waysToAddAFile() {
		t.Run(name, func(t *testing.T) {
			a, w := watchedReplica(t)
			paths, err := add(t, a)
			testutil.Must(t, err)
			for _, path := range paths {
				w.wantDurable(t, a.Dir(), path)
			}
			for call := range w.calls {
				a, w := watchedReplica(t)
				w.failing = call + 1
				if _, err := add(t, a); err == nil {
					t.Errorf("the failure of fsync %d is not reported", w.failing)
				}
			}
		})
	}
}

// A second fsync could report success, although the kernel has dropped the data.
func TestFailedSyncOfBulkBlobsIsPermanent(t *testing.T) {
	for _, failing := range []int{1, 2} { // that of the contents, and that of the names
		s, calls := openStore(t, t.TempDir()), 0
		s.Hooks().SetUnwritten(0)
		s.Hooks().SetBulk(0, func(*os.File) error {
			if calls++; calls == failing {
				return syscall.EIO
			}
			return nil
		})
		for _, name := range []Name{one, {2, 2}} {
			finish(t, s, stage(t, s, Upload{OID: name.OID, Deferred: true}, "bulk"), name, true)
			if err := s.SyncDeferred(); err == nil {
				t.Errorf("after the failure of sync %d, blob %v counts as durable", failing, name)
			}
		}
		if failing == 1 && osfile.Exists(s.Path(one.OID, one.TID)) {
			t.Error("a file that may be incomplete has its name")
		}
	}
}

// The file would otherwise return after a power cut, as the blob of the new record.
func TestRemovalOfAnOrphanIsDurable(t *testing.T) {
	s, synced := openStore(t, t.TempDir()), false
	path := commit(t, s, one, "orphan")
	s.Hooks().SetSync(func(f *os.File) error { synced = f.Name() == filepath.Dir(path) && !osfile.Exists(path); return nil })
	if testutil.Must(t, s.RemoveOrphan(one, func() (bool, error) { return false, nil })); !synced {
		t.Error("the directory was not synced")
	}
}

func TestSavedBlobsHaveADurableDirectory(t *testing.T) {
	a, w := watchedReplica(t)
	log := a.opts.DataFile + ".tr0"
	testutil.Must(t, a.Save(t.Context(), log, []Name{one}))
	if w.names[log+".blobs"] == nil {
		t.Error("a power cut could lose the saved blobs")
	}
}

// After a power cut, these sums could not be computed again, or old ones would describe other contents.
func TestSumsThatCannotBeRecomputedAreDurable(t *testing.T) {
	for name, change := range map[string]func(t *testing.T, a, b *replica){
		"lost blob": func(t *testing.T, a, _ *replica) { a.lose(t) },
		"received damage": func(t *testing.T, a, b *replica) {
			b.others = nil
			b.lose(t)
			testutil.Must(t, copyBlobTo(t, a.Store, Name{2, 2}, b))
		},
		"damage that was copied": func(t *testing.T, a, b *replica) {
			a.others = nil
			a.lose(t)
			testutil.Must(t, copyBlobTo(t, b.Store, Name{2, 2}, a))
			if !a.dir.table.get(one.lost()).is(copied) {
				t.Error("the damage is not marked")
			}
		},
		"truncation": func(t *testing.T, a, _ *replica) { a.RemoveTruncated(t.Context(), []Name{one}) },
		"accepted replacement": func(t *testing.T, a, _ *replica) {
			a.distrustSums(t)
			overwrite(t, a.path(), "from tape")
			testutil.Must(t, a.AcceptReplaced(t.Context()))
		},
		"merged table of version 0.7": func(t *testing.T, a, b *replica) {
			commit(t, b.Store, Name{2, 2}, "other")
			testutil.Must(t, os.Link(b.dir.table.path(), a.releasedTable()))
			testutil.Must(t, a.importReleased(t.Context()))
		},
		"end of an adoption": func(t *testing.T, a, _ *replica) {
			commit(t, a.Store, Name{2, 2}, "other")
			testutil.Must(t, a.SyncSums())
		},
		"close": func(t *testing.T, a, _ *replica) {
			commit(t, a.Store, Name{2, 2}, "other")
			closeStore(t, a.Store)
		},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := pair(t, "good")
			path := a.dir.table.path()
			before := readFile(t, path)
			durable := before
			a.dir.table.syncFile = func(*os.File) error { durable = readFile(t, path); return nil }
			change(t, a, b)
			if now := readFile(t, path); bytes.Equal(now, before) || !bytes.Equal(now, durable) {
				t.Error("the table has no durable change")
			}
		})
	}
}

// lose gives blob one the contents "evil", and reads it while no other copy exists.
func (r *replica) lose(t *testing.T) {
	t.Helper()
	others := r.others
	r.others = nil
	overwrite(t, r.path(), "evil")
	r.wantRefused(t)
	r.others = others
}

// distrustSums marks the sums of blob one as unconfirmed.
func (r *replica) distrustSums(t *testing.T) {
	t.Helper()
	testutil.Must(t, r.dir.table.put(one, r.dir.table.get(one).with(unconfirmed)))
}

// copyBlobTo commits blob one of source under the given name, as a resync does.
func copyBlobTo(t *testing.T, s *Store, name Name, source *replica) error {
	blob, err := source.Open(heal.ForCopy(t.Context()), one.OID, one.TID)
	testutil.Must(t, err)
	defer blob.Close()
	return s.Stage(t.Context(), Upload{OID: name.OID}, blob, func(b *Staged) error { finish(t, s, b, name, false); return nil })
}

// removeOldBlobs begins a pack of a log that has the records of all blobs.
func removeOldBlobs(t *testing.T, r *replica) error {
	return r.RemoveOld(t.Context(), func(Name) (bool, error) { return true, nil }, t.Context().Err)
}

// A later fsync could falsely report success.
func TestFailedSyncOfABlobsNameFailsTheStorage(t *testing.T) {
	s, failed := openStore(t, t.TempDir()), false
	staged := stage(t, s, Upload{OID: one.OID}, "good")
	s.opts.Fail = func(string, error) { failed = true }
	s.Hooks().SetSync(func(*os.File) error { return syscall.EIO })
	_, err := s.Install(t.Context(), staged, one, false)
	testutil.Must(t, err)
	if err := s.SyncInstalled(t.Context(), []Name{one}); err == nil || !failed {
		t.Errorf("the storage has failed: %t, %v", failed, err)
	}
}
