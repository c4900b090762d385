package mirrortests

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The objects of fillSite. Only the second revision of the folder refers to the page.
const siteFolder, sitePage, siteOther, siteGarbage = 1, 2, 3, 4

// fillSite commits a site with a number of fillers of 50 KiB, and returns the running mirror.
func (d *disks) fillSite(filler int) *raidstorage.Mirror {
	d.m = mirrorfixture.Open(d.t, d.cfg)
	d.put(map[raidstorage.OID]string{
		0:          storagetest.Pickled("root", siteFolder, siteOther),
		siteFolder: storagetest.Pickled("empty"), siteOther: storagetest.Pickled("first"), siteGarbage: storagetest.Pickled("garbage"),
	})
	d.put(map[raidstorage.OID]string{siteFolder: storagetest.Pickled("filled", sitePage), sitePage: storagetest.Pickled("page")})
	fillers := make(map[raidstorage.OID]string)
	for i := range filler {
		fillers[raidstorage.OID(100+i)] = storagetest.Pickled(strings.Repeat("x", 50<<10))
	}
	fillers[siteOther] = storagetest.Pickled("second", slices.Collect(maps.Keys(fillers))...)
	d.put(fillers)
	d.put(map[raidstorage.OID]string{0: storagetest.Pickled("last", siteFolder, siteOther)})
	return d.m
}

func (d *disks) put(objects map[raidstorage.OID]string) raidstorage.TID {
	return storagetest.Commit(d.t, d.m, objects)
}

func (d *disks) stop() { wantSame(d.t, "close", d.m.Close(), nil) }

// offline calls use with a file, as another program would: it leaves the file's sums as they were.
func (d *disks) offline(i int, use func(*filestorage.Storage)) {
	path := filepath.Join(d.t.TempDir(), "Data.fs")
	wantSame(d.t, "move", os.Rename(d.file(i), path), nil)
	s, err := filestorage.Open(d.t.Context(), path, filestorage.Options{})
	wantSame(d.t, "open", err, nil)
	use(s)
	wantSame(d.t, "move back", errors.Join(s.Close(), os.Rename(path, d.file(i)), os.RemoveAll(d.file(i)+".index")), nil)
}

// replaceRecord rewrites a file with other data for the records that contain text, or without them.
func (d *disks) replaceRecord(i int, text, data string) {
	ctx, path := d.t.Context(), filepath.Join(d.t.TempDir(), "Data.fs")
	fresh, err := filestorage.Open(ctx, path, filestorage.Options{})
	wantSame(d.t, "create", err, nil)
	d.offline(i, func(s *filestorage.Storage) {
		for txn, err := range s.Iterate(ctx, 0, raidstorage.MaxTID) {
			wantSame(d.t, "read", err, nil)
			storagetest.Transact(d.t, fresh, txn.Meta, func(to raidstorage.Txn) (failed error) {
				for r, err := range txn.Records {
					if strings.Contains(string(r.Data), text) {
						r.Data = []byte(data)
					}
					if len(r.Data) > 0 {
						failed = errors.Join(failed, err, to.Restore(ctx, r))
					}
				}
				return failed
			})
		}
	})
	wantSame(d.t, "replace", errors.Join(fresh.Close(), os.Rename(path, d.file(i))), nil)
}

// salvage makes a file lose the revision of the folder that refers to the page.
func (d *disks) salvage(i int) { d.replaceRecord(i, "filled", "") }

func (d *disks) packOffline(i int) {
	d.offline(i, func(s *filestorage.Storage) {
		wantSame(d.t, "pack", s.Pack(d.t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}), nil)
	})
}

func (d *disks) appendOffline(i int) {
	letPass(time.Hour)
	d.offline(i, func(s *filestorage.Storage) {
		storagetest.Commit(d.t, s, map[raidstorage.OID]string{siteOther: storagetest.Pickled("updated")})
	})
}

// startAndSettle starts the mirror, and checks which backends are in sync once the recoveries have ended.
func (d *disks) startAndSettle(inSync ...string) {
	d.t.Helper()
	d.m = mirrorfixture.Open(d.t, d.cfg)
	letPass(time.Second) // before any scrub
	d.wantServing(inSync...)
}

func (d *disks) wantServing(names ...string) {
	d.t.Helper()
	for _, b := range d.m.Status().Backends {
		if (b.State == raidstorage.StateInSync) != slices.Contains(names, b.Name) {
			d.t.Fatalf("backend %s is %v (%s), want %v in sync", b.Name, b.State, b.Reason, names)
		}
	}
}

// wantOnFile checks an object in the file of backend i.
func (d *disks) wantOnFile(i int, oid raidstorage.OID, want string) {
	d.t.Helper()
	s, err := filestorage.Open(d.t.Context(), d.file(i), filestorage.Options{ReadOnly: true})
	wantSame(d.t, "open", err, nil)
	defer s.Close()
	mirrorfixture.WantData(d.t, s, oid, want)
}

// wantPageAfterPack packs the mirror, and checks that every file has the page in its folder.
func (d *disks) wantPageAfterPack() {
	d.t.Helper()
	mustPack(d.t, d.m, raidstorage.MaxTID)
	for i := range d.dirs {
		d.wantOnFile(i, siteFolder, storagetest.Pickled("filled", sitePage))
		d.wantOnFile(i, sitePage, storagetest.Pickled("page"))
	}
}

func (d *disks) wantRefusedStart() {
	d.t.Helper()
	m, err := raidstorage.Open(d.t.Context(), d.cfg)
	if err == nil {
		defer m.Close()
	}
	if e := mirrorfixture.WantErr[*raidstorage.StartError](d.t, "Open", err); !e.Forcible || !strings.Contains(e.Error(), "has rewritten") {
		d.t.Fatalf("the refusal names no cause or no way out: %v", e)
	}
}

// fillerCounts describes a log that the start compares and, with the tag long, one that it leaves to a recovery.
func fillerCounts() []int { return []int{0, 180}[:seeded.Size(1, 2)] }

// Without rule S15: B1 is salvaged, and lacks a record in its middle. It ends as B2 does, so it serves an empty folder.
func TestSalvagedFileStaysOut(t *testing.T) {
	t.Parallel()
	for _, filler := range fillerCounts() {
		for _, when := range []string{"stopped", "stopped and packed", "disabled"} {
			t.Run(strconv.Itoa(filler)+" fillers, "+when, func(t *testing.T) {
				onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
					if m := d.fillSite(filler); when == "stopped and packed" {
						mustPack(t, m, raidstorage.MaxTID)
					}
					if when == "disabled" {
						d.disable("b1")
						d.salvage(0)
						mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", d.m.Recover(t.Context(), "b1"))
						d.stop()
					} else {
						d.stop()
						d.salvage(0)
					}
					d.m = mirrorfixture.Open(t, d.cfg)
					mirrorfixture.WantData(t, d.m, siteFolder, storagetest.Pickled("filled", sitePage))
					d.stop()
					d.startAndSettle("b2") // a restart forgets nothing
					wantSame(t, "needs a rollback", d.m.Status().Backends[0].NeedsRollback, true)
					wantSame(t, "rollback", d.m.RecoverWith(t.Context(), "b1", raidstorage.RecoverOptions{Rollback: true}), nil)
					d.wantPageAfterPack()
				})
			})
		}
	}
}

func TestFilePackedOfflineServesWithoutOperator(t *testing.T) {
	t.Parallel()
	for _, filler := range fillerCounts() {
		for name, treat := range map[string]func(*disks){
			"one":                func(d *disks) { d.packOffline(0) },
			"both":               func(d *disks) { d.packOffline(0); d.packOffline(1) },
			"with a full quorum": func(d *disks) { d.packOffline(0); d.cfg.WriteQuorum = 2 },
			"then updated":       func(d *disks) { d.packOffline(0); d.appendOffline(0) },
			"after an update":    func(d *disks) { d.appendOffline(0); d.packOffline(0) },
		} {
			t.Run(strconv.Itoa(filler)+" fillers, "+name, func(t *testing.T) {
				onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
					d.fillSite(filler)
					d.stop()
					treat(d)
					d.startAndSettle("b1", "b2")
					if strings.Contains(name, "update") {
						d.wantOnFile(1, siteOther, storagetest.Pickled("updated"))
					}
					d.wantPageAfterPack()
					d.stop()
					d.cfg.WriteQuorum = 0
					wantSame(t, "damage", os.WriteFile(d.file(1), []byte("no database"), 0o600), nil)
					d.startAndSettle("b1") // it is trusted from now on
				})
			})
		}
	}
}

func TestStartIsRefusedIfNoLogIsCertain(t *testing.T) {
	t.Parallel()
	for name, treat := range map[string]func(*disks){
		"the salvaged file has later commits": func(d *disks) { d.appendOffline(0) },
		"and was packed after them":           func(d *disks) { d.appendOffline(0); d.packOffline(0) },
		"the other file was rewritten too":    func(d *disks) { d.packOffline(1) },
		"the quorum needs both":               func(d *disks) { d.cfg.WriteQuorum = 2 },
		"the membership record is lost":       func(d *disks) { d.cfg.Membership = new(raidstorage.MemoryRegister) },
	} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.fillSite(0)
				d.stop()
				d.salvage(0)
				treat(d)
				d.wantRefusedStart()
				d.wantRefusedStart()
				d.cfg.Force = []string{"b2"}
				d.startAndSettle("b1", "b2")
				d.wantPageAfterPack()
			})
		})
	}
}

func TestForcedSalvageReachesAnAbsentBackend(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillSite(0)
		d.stop()
		d.salvage(0)
		wantSame(t, "unmount", os.Rename(d.dirs[1], d.dirs[1]+".away"), nil)
		d.wantRefusedStart()
		d.cfg.Force = []string{"b1"}
		d.startAndSettle("b1")
		d.stop()
		wantSame(t, "mount", os.Rename(d.dirs[1]+".away", d.dirs[1]), nil)
		d.cfg.Force = nil
		d.startAndSettle("b1", "b2")
		d.wantOnFile(1, siteFolder, storagetest.Pickled("empty"))
	})
}

func TestStaleBackendKeepsWhatTheSalvagedMirrorLacks(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillSite(0)
		d.disable("b2")
		d.put(map[raidstorage.OID]string{siteOther: storagetest.Pickled("later")})
		d.stop()
		d.salvage(0)
		d.startAndSettle("b1")
		mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", d.m.Recover(t.Context(), "b2"))
		mustPack(t, d.m, raidstorage.MaxTID)
		wantSame(t, "recovers after a pack", d.m.Recover(t.Context(), "b2") == nil, false)
		d.wantOnFile(1, sitePage, storagetest.Pickled("page"))
	})
}

func TestFileReplacedUnderAFullQuorumIsCompared(t *testing.T) {
	t.Parallel()
	for name, treat := range map[string]func(*disks, int){"packed": (*disks).packOffline, "salvaged": (*disks).salvage} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.cfg.WriteQuorum = 2
				d.fillSite(0)
				d.stop()
				d.startAndSettle("b1", "b2")
				copied := &disks{t: t, dirs: []string{t.TempDir()}}
				wantSame(t, "copy", os.CopyFS(copied.dirs[0], os.DirFS(d.dirs[0])), nil)
				treat(copied, 0)
				wantSame(t, "replace", os.Rename(copied.file(0), d.file(0)), nil)
				for range 30 {
					letPass(time.Second)
					if rev, err := d.m.LoadBefore(t.Context(), siteFolder, raidstorage.MaxTID); err == nil {
						wantSame(t, "folder", string(rev.Data), storagetest.Pickled("filled", sitePage))
					}
				}
				_, err := mirrorfixture.Commit(d.m, siteOther, storagetest.Pickled("later"))
				wantSame(t, "commits", err == nil, name == "packed")
			})
		})
	}
}
