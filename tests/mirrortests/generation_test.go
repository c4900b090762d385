package mirrortests

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const documents = 6

// fillDocuments leaves a closed mirror with blobs.
func (d *disks) fillDocuments() {
	d.fillSite(0)
	d.addBlobs(documents)
	letPass(time.Second)
	d.stop()
}

// documentFiles returns the blobs that backend i serves, by object.
func (d *disks) documentFiles(i int) []string {
	paths, _ := filepath.Glob(filepath.Join(d.dirs[i], "blobs", strings.Repeat("0x*/", 8), "*.blob"))
	return paths
}

func (d *disks) replaceFile(path, contents string) {
	wantSame(d.t, "replace", errors.Join(os.Remove(path), os.WriteFile(path, []byte(contents), 0o400)), nil)
}

// importDocuments gives backend i other blobs for the same transactions, without sums.
func (d *disks) importDocuments(i int) {
	for n, path := range d.documentFiles(i) {
		d.replaceFile(path, fmt.Sprint("imported as blob ", n))
	}
	wantSame(d.t, "remove the sums", os.Remove(d.file(i)+blobdir.SumsSuffix), nil)
}

// wantDocuments checks how many blobs of backend i are imported ones, and how many originals it has set aside.
func (d *disks) wantDocuments(i, imported, kept int) {
	d.t.Helper()
	count := func(paths []string, prefix string) (n int) {
		for _, path := range paths {
			if b, _ := os.ReadFile(path); strings.HasPrefix(string(b), prefix) {
				n++
			}
		}
		return n
	}
	aside, _ := filepath.Glob(filepath.Join(d.dirs[i], "blobs", "damaged", "*"))
	wantSame(d.t, "imported and kept blobs", [2]int{count(d.documentFiles(i), "imported"), count(aside, "contents")}, [2]int{imported, kept})
}

func (d *disks) generation() generations.Generation {
	return health.Of(d.m).(generations.Reporter).Generation()
}

func (d *disks) wantWarningKinds(want string) {
	d.t.Helper()
	var kinds []string
	for _, w := range d.m.Status().Warnings {
		kinds = append(kinds, w.Kind)
	}
	wantSame(d.t, "warnings", strings.Join(kinds, " "), want)
}

func (d *disks) wrapBackend(i int, wrap func(storage.Storage) storage.Storage) {
	open := d.cfg.Backends[i].Open
	d.cfg.Backends[i].Open = func(ctx context.Context) (storage.Storage, error) {
		s, err := open(ctx)
		if err != nil {
			return nil, err
		}
		return wrap(s), nil
	}
}

func TestGenerationChangesOnlyWhenDataMayHave(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.Name = "main"
		d.fillDocuments()
		var last generations.Generation
		start := func(what string, how opening.Start, newID, newBlobs bool) {
			t.Helper()
			cfg := d.cfg
			*opening.Args(&cfg) = how
			m, err := raidstorage.Open(t.Context(), cfg)
			wantSame(t, what, err, nil)
			d.m = m
			defer d.stop()
			letPass(time.Minute)
			d.wantServing("b1", "b2")
			d.wantWarningKinds("")
			now := d.generation()
			wantSame(t, what, [2]bool{now.ID != last.ID, now.Blobs != last.Blobs}, [2]bool{newID, newBlobs})
			last = now
		}
		from := func(o opening.Origin) opening.Start {
			return opening.Start{Decided: true, Origins: map[string]opening.Origin{"main": o}}
		}
		writeAsReleased := func() {
			record, _ := d.reg.Load(t.Context())
			note, _ := d.reg.Noted(t.Context())
			record.Epoch, note.Epoch, record.Generation = record.Epoch+1, record.Epoch+1, generations.Record{}
			wantSame(t, "store", errors.Join(d.reg.CompareAndSet(t.Context(), record), d.reg.Note(t.Context(), note)), nil)
		}
		removeSums := func() {
			wantSame(t, "remove", errors.Join(os.Remove(d.file(0)+".sums"), os.Remove(d.file(1)+".sums")), nil)
		}
		writeAsReleased()
		removeSums()
		start("an upgrade from a version without sums", opening.Start{}, false, false)
		start("a restart", opening.Start{}, false, false)
		start("the restore of a neighbour", opening.Start{Decided: true}, false, false)
		d.cfg.Force = []string{"b1"}
		start("a forced start", opening.Start{}, true, false)
		d.cfg.Force = []string{"b2"}
		wantSame(t, "remove", os.Remove(d.file(1)+".sums"), nil)
		start("a forced start with other files", opening.Start{}, true, true)
		start("a Force that has stayed", opening.Start{}, false, false)
		start("a cut", from(opening.Origin{Served: true}), true, false)
		start("its own backup", from(opening.Origin{Archived: true, Blobs: last.Blobs}), true, false)
		start("a backup from before the foreign files", from(opening.Origin{Archived: true}), true, true)
		d.cfg.Force = nil

		record, _ := d.reg.Load(t.Context())
		note, _ := json.Marshal(map[string]any{"mirror": record.Mirror, "generation": record.Generation})
		wantSame(t, "note", d.reg.WriteNote(t.Context(), "generation", note), nil)
		writeAsReleased()
		start("the record and the note of released versions", opening.Start{}, false, false)

		d.cfg.Membership, d.cfg.Restored = new(raidstorage.MemoryRegister), true
		start("a lost server's backup", from(opening.Origin{Archived: true, Blobs: last.Blobs}), true, false)
		d.cfg.Membership = new(raidstorage.MemoryRegister)
		start("a lost server's files", opening.Start{}, true, true)
		d.salvage(0)
		d.salvage(1)
		start("rewritten files", opening.Start{}, true, true)
		wantSame(t, "remove", os.Remove(d.file(0)+".sums"), nil)
		start("one log without sums", opening.Start{}, false, false)
		removeSums()
		start("only logs without sums", opening.Start{}, true, true)
		start("another restart", opening.Start{}, false, false)
	})
}

// Without rule S16: the other backend keeps its old blobs under the same tids, and later outvotes the restored ones.
func TestForcedBlobsReplaceThoseOfOtherBackends(t *testing.T) {
	for name, prepare := range map[string]func(*disks){
		"with sums":    func(*disks) {},
		"without sums": func(d *disks) { wantSame(d.t, "remove", os.Remove(d.file(1)+blobdir.SumsSuffix), nil) },
		"lost record":  func(d *disks) { d.cfg.Membership = new(raidstorage.MemoryRegister) },
		"asynchronous": func(d *disks) { d.cfg.Backends[1].Role = raidstorage.RoleAsync },
	} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.fillDocuments()
				d.importDocuments(0)
				prepare(d)
				d.cfg.Force = []string{"b1"}
				d.m = mirrorfixture.Open(t, d.cfg)
				letPass(time.Minute)
				d.wantDocuments(0, documents, 0)
				d.wantDocuments(1, documents, documents)
				d.wantWarningKinds("")
				if state, reason := mirrorfixture.State(d.m, "b2"); state != raidstorage.StateInSync && state != raidstorage.StateFollowing {
					t.Fatal(state, reason)
				}
			})
		})
	}
}

// fewRepairs fails once it has staged a number of blobs.
type fewRepairs struct {
	*filestorage.Storage
	left *atomic.Int64
}

func (s fewRepairs) StageBlob(ctx context.Context, oid storage.OID, tid storage.TID, sum storage.BlobSum, r io.Reader) (storage.BlobMend, error) {
	if s.left.Add(-1) < 0 {
		return nil, errors.New("the host has crashed")
	}
	return s.Storage.StageBlob(ctx, oid, tid, sum, r)
}

func TestInterruptedReplacementOfBlobsContinuesAfterARestart(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillDocuments()
		d.importDocuments(0)
		var left atomic.Int64
		left.Store(2)
		d.wrapBackend(1, func(s storage.Storage) storage.Storage { return fewRepairs{s.(*filestorage.Storage), &left} })
		d.cfg.Force = []string{"b1"}
		d.startAndSettle("b1")
		d.blobs(d.m, 200)
		d.stop()
		d.wantDocuments(1, 2, 2)

		left.Store(documents - 2)
		d.cfg.Force = nil
		d.startAndSettle("b1", "b2")
		d.wantDocuments(1, documents, documents)
	})
}

func TestBlobThatIsDamagedOrMissingOnTheForcedBackendReplacesNone(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillDocuments()
		d.importDocuments(0)
		mirrorfixture.Adopt(t, d.cfg.Backends[0])
		files := d.documentFiles(0)
		d.replaceFile(files[1], "imported as blob X")
		wantSame(t, "lose", errors.Join(os.Remove(files[2]), os.Remove(d.documentFiles(1)[3])), nil)
		d.cfg.Force = []string{"b1"}
		d.startAndSettle("b1", "b2")
		d.wantDocuments(1, documents-2, documents-3)
		wantSame(t, "blobs", len(d.documentFiles(1)), documents)
		wantContains(t, "warning", damageMessage(d.m), "b1")
	})
}

func TestFilesCopiedOverAForcedBackendPrevailOverItsOldSums(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillDocuments()
		log, err := os.ReadFile(d.file(0))
		d.startAndSettle("b1", "b2")
		d.put(map[raidstorage.OID]string{siteOther: "later"})
		d.stop()
		wantSame(t, "copy", errors.Join(err, os.WriteFile(d.file(0), log, 0o600)), nil)
		d.replaceFile(d.documentFiles(0)[0], "imported, and now complete")
		d.replaceFile(d.documentFiles(0)[1], "contents of blob X") // decay
		d.cfg.Force = []string{"b1"}
		d.startAndSettle("b1", "b2")
		letPass(time.Minute)
		for i := range d.dirs {
			d.wantDocuments(i, 1, 1)
			wantSame(t, "the intact blob", d.blobOf(i, "contents of blob 1"), d.documentFiles(i)[1])
		}
	})
}

func TestBackendsWithDifferentBlobsDoNotBeginAGenerationTogether(t *testing.T) {
	for name, prepare := range map[string]func(*disks){
		"forced":    func(d *disks) { d.cfg.Force = []string{"b1", "b2"} },
		"restored":  func(d *disks) { d.cfg.Membership, d.cfg.Restored = new(raidstorage.MemoryRegister), true },
		"rewritten": func(d *disks) { d.packOffline(0); d.packOffline(1) },
	} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.fillSite(0)
				d.addBlobs(1)
				d.put(map[raidstorage.OID]string{0: storagetest.Pickled("root", 100)})
				d.stop()
				prepare(d)
				d.importDocuments(1)
				m, err := raidstorage.Open(t.Context(), d.cfg)
				if err == nil {
					defer m.Close()
				}
				wantContains(t, "refusal", mirrorfixture.WantErr[*raidstorage.StartError](t, "Open", err).Error(), "has other contents")
				d.wantDocuments(0, 0, 0)
				d.cfg.Force = []string{"b2"}
				d.startAndSettle("b1", "b2")
				d.wantDocuments(0, 1, 1)
			})
		})
	}
}

// withoutSums is a backend that cannot describe its blobs, like a ZEO server.
type withoutSums struct {
	*filestorage.Storage
	mirrorfixture.StubKeeper
}

func unsupported(context.Context) error { return errors.ErrUnsupported }

func TestBackendWithoutSumsHasAWarningUntilItsBlobsAreVerified(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.hideSums(1)
		d.fillSite(0)
		restart := func(warnings string, force ...string) {
			t.Helper()
			d.stop()
			if d.cfg.Force = force; force != nil {
				wantSame(t, "remove", os.Remove(d.file(0)+".sums"), nil)
			}
			d.startAndSettle("b1", "b2")
			d.wantWarningKinds(warnings)
		}
		restart("", "b1")
		d.addBlobs(1)
		for _, isBehind := range []bool{false, true} {
			if restart(""); isBehind {
				d.stop()
				d.appendOffline(0)
			}
			restart("blobs-uncompared", "b1")
			restart("blobs-uncompared")
			_, err := d.m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true})
			wantSame(t, "verify", err, nil)
			d.wantWarningKinds("")
		}
	})
}

func (d *disks) hideSums(i int) {
	d.wrapBackend(i, func(s storage.Storage) storage.Storage { return withoutSums{s.(*filestorage.Storage), unsupported} })
}

// forceAndWant forces a backend, and checks whether its files count as foreign.
func (d *disks) forceAndWant(name string, foreign bool) {
	d.t.Helper()
	d.cfg.Force = []string{name}
	d.startAndSettle("b1", "b2")
	wantSame(d.t, "foreign", d.generation().Blobs == d.generation().ID, foreign)
}

func TestForcedBackendDoesNotSpreadTheDecayOfABlobWithoutSums(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillDocuments()
		wantSame(t, "remove", errors.Join(os.Remove(d.file(0)+".sums"), os.Remove(d.file(0)+blobdir.SumsSuffix)), nil)
		d.cfg.Membership = new(raidstorage.MemoryRegister) // a site that has moved from ZEO
		d.replaceFile(d.documentFiles(0)[0], "contents of blob X")
		for range 2 {
			d.startAndSettle("b1", "b2")
			d.stop()
		}
		d.forceAndWant("b1", false)
		d.wantDocuments(1, 0, 0)
	})
}

func TestForcedBackendIsForeignOnlyWithOtherFiles(t *testing.T) {
	leaveBehind := func(d *disks) {
		d.startAndSettle("b1", "b2")
		wantSame(d.t, "disable", d.m.Disable(d.t.Context(), "b2", "test"), nil)
		d.put(map[raidstorage.OID]string{siteOther: "later"})
		d.stop()
	}
	revert := func(d *disks) {
		snapshot := d.t.TempDir()
		err := os.CopyFS(snapshot, os.DirFS(d.dirs[1]))
		d.startAndSettle("b1", "b2")
		d.put(map[raidstorage.OID]string{siteOther: "later"})
		d.stop()
		wantSame(d.t, "revert", errors.Join(err, os.RemoveAll(d.dirs[1]), os.Rename(snapshot, d.dirs[1])), nil)
	}
	for name, c := range map[string]struct {
		prepare func(*disks)
		foreign bool
	}{
		"stale":              {leaveBehind, false},
		"ZEO server":         {func(d *disks) { d.hideSums(1); revert(d) }, false},
		"put back with sums": {revert, true},
		"of an earlier generation": {func(d *disks) {
			leaveBehind(d)
			d.importDocuments(0)
			d.cfg.Force = []string{"b1"}
			d.startAndSettle("b1")
			d.stop()
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.cfg.WriteQuorum = 1
				d.fillDocuments()
				c.prepare(d)
				d.forceAndWant("b2", c.foreign)
				d.wantWarningKinds("")
			})
		})
	}
}

// slowListing takes longer to describe its blobs than a start waits.
type slowListing struct {
	*filestorage.Storage
	sumkeeper.Keeper
}

func (s slowListing) ListBlobs(ctx context.Context, r sumkeeper.BlobRange) (*sumkeeper.BlobPage, error) {
	<-time.After(6 * time.Second) // simulated time
	return s.Keeper.ListBlobs(ctx, r)
}

func (slowListing) CheckFiles(context.Context) error { return nil }

func TestForcedStartWithManyBlobsKeepsTheOtherBackend(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillDocuments()
		d.wrapBackend(1, func(s storage.Storage) storage.Storage {
			return slowListing{s.(*filestorage.Storage), native.Of(s).Sums}
		})
		d.forceAndWant("b1", false)
	})
}

func TestForcedBlobsOfOtherSizesAreNotComparedByTheirOldSums(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillDocuments()
		d.replaceFile(d.documentFiles(0)[0], "imported, and now complete")
		wantSame(t, "remove", os.Remove(d.file(0)+".sums"), nil)
		d.forceAndWant("b1", true)
		d.wantDocuments(1, 1, 1)
	})
}

// forceBesideZEO starts with imported blobs on b1, and the old ones on b2, which cannot be compared.
func (d *disks) forceBesideZEO() {
	d.hideSums(1)
	d.cfg.WriteQuorum, d.cfg.StartQuorum, d.cfg.AutoRecover = 1, 1, raidstorage.AutoRecoverOff
	d.fillDocuments()
	d.importDocuments(0)
	d.cfg.Force = []string{"b1"}
	d.startAndSettle("b1", "b2")
	d.wantUncompared("b2")
}

func (d *disks) wantUncompared(want ...string) {
	d.t.Helper()
	var names []string
	for _, w := range d.m.Status().Warnings {
		if w.Kind == "blobs-uncompared" {
			names = append(names, w.Backend)
		}
	}
	record, _ := d.reg.Load(d.t.Context())
	wantSame(d.t, "warned and recorded", fmt.Sprint(names, record.Generation.Unverified), fmt.Sprint(want, want))
}

// emptyBackend returns a backend in a further directory.
func (d *disks) emptyBackend(name string) raidstorage.Backend {
	dir := d.t.TempDir()
	d.dirs = append(d.dirs, dir)
	return filestorage.Backend(name, d.file(len(d.dirs)-1), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
}

func TestUncomparedBlobsAreNoSourceForAThirdBackend(t *testing.T) {
	for _, isAlone := range []bool{false, true} {
		t.Run(fmt.Sprint("alone=", isAlone), func(t *testing.T) {
			onCheckedFiles(t, 3, func(t *testing.T, d *disks) {
				d.forceBesideZEO()
				if isAlone {
					wantSame(t, "disable", d.m.Disable(t.Context(), "b1", "test"), nil)
				}
				ctx := t.Context()
				wantSame(t, "resync", errors.Join(d.m.Add(ctx, d.emptyBackend("b4")), d.m.Recover(ctx, "b4"), d.m.Recover(ctx, "b3")), nil)
				if isAlone {
					d.wantUncompared("b2", "b4", "b3")
					return
				}
				d.wantDocuments(2, documents, documents)
				d.wantDocuments(3, documents, 0)
				d.wantUncompared("b2")
			})
		})
	}
}

func TestWarningOfUncomparedBlobsLeavesWithItsStorage(t *testing.T) {
	for name, change := range map[string]func(context.Context, *disks) error{
		"removed": func(ctx context.Context, d *disks) error { return d.m.Remove(ctx, "b2") },
		"succeeded": func(ctx context.Context, d *disks) error {
			defer d.wantDocuments(2, documents, 0)
			return errors.Join(d.m.Replace(ctx, "b2", d.emptyBackend("b2")), d.m.Recover(ctx, "b2"))
		},
		"replaced in place": func(ctx context.Context, d *disks) error {
			return errors.Join(d.m.Disable(ctx, "b2", "test"), d.m.Replace(ctx, "b2", d.emptyBackend("b2")))
		},
		"removed by a restart": func(_ context.Context, d *disks) error {
			d.stop()
			d.cfg.Backends = d.cfg.Backends[:1]
			d.startAndSettle("b1")
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.forceBesideZEO()
				wantSame(t, "change", change(t.Context(), d), nil)
				d.wantUncompared()
			})
		})
	}
}

func TestInterruptedFillLeavesNoUncomparedBlobs(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.forceBesideZEO()
		d.stop()
		files, _ := filepath.Glob(d.file(1) + "*")
		for _, path := range append(files, d.documentFiles(1)...) {
			wantSame(t, "empty", os.Remove(path), nil)
		}
		healthy := d.cfg.Backends[1]
		d.wrapBackend(1, func(s storage.Storage) storage.Storage {
			f := storagetest.Faulty(s)
			f.Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Fail, After: 6})
			return f
		})
		d.startAndSettle("b1")
		if err := d.m.Recover(t.Context(), "b2"); err == nil || len(d.documentFiles(1)) == 0 {
			t.Fatal("the resync did not break off in the middle:", err)
		}
		d.stop()
		d.cfg.Backends[1] = healthy
		d.startAndSettle("b1")
		wantSame(t, "resync", d.m.Recover(t.Context(), "b2"), nil)
		d.wantDocuments(1, documents, 0)
		d.wantUncompared()
	})
}

func TestCopyPrefersAComparedBackendToOneWithSums(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillDocuments()
		d.importDocuments(0)
		d.wrapBackend(0, func(s storage.Storage) storage.Storage {
			withoutSums := native.Of(s)
			withoutSums.Sums = nil
			native.Offer(s.(native.Linked), withoutSums)
			return s
		})
		d.cfg.Backends[0].Identity = "another ZEO server"
		d.forceAndWant("b1", true)
		wantSame(t, "resync", errors.Join(d.m.Add(t.Context(), d.emptyBackend("b3")), d.m.Recover(t.Context(), "b3")), nil)
		d.wantDocuments(2, documents, 0)
		d.wantUncompared("b2")
	})
}

// The files of a snapshot may have other blobs than the other backends and the backup.
func TestForcedBackendThatWasRevertedWhileOutOfSyncIsForeign(t *testing.T) {
	for name, isReverted := range map[string]bool{"only behind": false, "reverted": true} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.cfg.WriteQuorum = 1
				d.fillDocuments()
				snapshot := filepath.Join(t.TempDir(), "snapshot")
				wantSame(t, "snapshot", os.CopyFS(snapshot, os.DirFS(d.dirs[1])), nil)
				d.startAndSettle("b1", "b2")
				d.put(map[raidstorage.OID]string{siteOther: "after the snapshot"})
				d.disable("b2")
				if d.stop(); isReverted {
					wantSame(t, "revert", errors.Join(os.RemoveAll(d.dirs[1]), os.CopyFS(d.dirs[1], os.DirFS(snapshot))), nil)
				}
				d.forceAndWant("b2", isReverted)
			})
		})
	}
}
