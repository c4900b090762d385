package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The blob of disks.fill, and its damaged form.
const intactBlob, rottenBlob = "what the blob holds", "what the blob HOLDS"

// replaceBlob gives backend i another file for the blob of fill.
func (d *disks) replaceBlob(i int, contents string) {
	path := d.blobFile(i, 4, d.tids[5])
	wantSame(d.t, "write", errors.Join(os.Remove(path), os.WriteFile(path, []byte(contents), 0o400)), nil)
}

// fillFirst fills only the first backend, and returns all of them.
func (d *disks) fillFirst() []raidstorage.Backend {
	all := d.cfg.Backends
	d.cfg.Backends, d.cfg.WriteQuorum, d.cfg.StartQuorum = all[:1], 1, 1
	d.fill()
	return all
}

func (d *disks) restartWith(backends ...raidstorage.Backend) {
	d.stop()
	d.cfg.Backends = backends
	d.m = mirrorfixture.Open(d.t, d.cfg)
	letPass(time.Minute)
}

// wantKnownDamage makes b a mirror of its own, which must warn without having been read.
func (d *disks) wantKnownDamage(b raidstorage.Backend, blobs int64) {
	d.t.Helper()
	d.stop()
	b.Role = raidstorage.RoleFull
	d.m = mirrorfixture.Open(d.t, raidstorage.Config{Membership: new(raidstorage.MemoryRegister), Backends: []raidstorage.Backend{b}})
	letPass(time.Second)
	wantSame(d.t, "warning", warnsOfDamage(d.m), true)
	wantSame(d.t, "findings", verify(d.t, d.m, raidstorage.VerifyOptions{Blobs: true, NoReferences: true}).Findings, blobs)
}

// If a copy gave the damage valid sums, nothing would report it once the source is gone (rule V16).
func TestEveryCopyOfADamagedBlobFailsItsCheck(t *testing.T) {
	copyTo := func(d *disks, dst, src raidstorage.Storage) {
		_, err := raidstorage.Copy(d.t.Context(), dst, src, raidstorage.CopyOptions{})
		wantSame(d.t, "copy", err, nil)
	}
	withoutSums := func(role raidstorage.Role) func(*disks, raidstorage.Backend, raidstorage.Backend) {
		return func(d *disks, a, b raidstorage.Backend) {
			memory := mirrorfixture.NewMemories(1).Config().Backends[0]
			memory.Name, memory.Role = "memory", role
			d.restartWith(memory, a)
			wantSame(d.t, "copied", d.m.Status().Backends[0].LastTID, d.m.Status().LastTID)
			d.restartWith(memory, a, b)
		}
	}
	for name, fill := range map[string]func(d *disks, a, b raidstorage.Backend){
		"follower": func(d *disks, a, b raidstorage.Backend) {
			b.Role = raidstorage.RoleAsync
			d.restartWith(a, b)
		},
		"beside a backend without sums":  withoutSums(raidstorage.RoleFull),
		"beside a follower without sums": withoutSums(raidstorage.RoleAsync),
		"beside an unreachable backend": func(d *disks, a, b raidstorage.Backend) {
			d.restartWith(a, b, raidstorage.Backend{Name: "down", Open: func(context.Context) (raidstorage.Storage, error) { return nil, mirrorfixture.ErrDown }})
			s, err := filestorage.Open(d.t.Context(), filepath.Join(d.t.TempDir(), "Data.fs"), filestorage.Options{BlobDir: d.t.TempDir()})
			wantSame(d.t, "open", err, nil)
			defer s.Close()
			_, err = raidstorage.Copy(d.t.Context(), s, d.m, raidstorage.CopyOptions{})
			mirrorfixture.WantErr[*raidstorage.UnavailableError](d.t, "a copy that could never be repaired", err)
		},
		"missing file, by a verification": func(d *disks, a, b raidstorage.Backend) {
			d.restartWith(a, b)
			d.lose(1, 4, d.tids[5])
			wantSame(d.t, "lose the sums", os.Truncate(d.file(1)+".blobsums", 0), nil)
			verify(d.t, d.m, raidstorage.VerifyOptions{Blobs: true, Repair: true})
		},
		"missing directory, by a resync": func(d *disks, a, b raidstorage.Backend) {
			d.restartWith(a, b)
			wantSame(d.t, "lose the blobs", errors.Join(os.RemoveAll(filepath.Join(d.dirs[1], "blobs")), os.Truncate(d.file(1)+".blobsums", 0)), nil)
			d.restartWith(a, b)
			wantSame(d.t, "recover", d.m.Recover(d.t.Context(), b.Name), nil)
		},
		"Copy between mirrors": func(d *disks, _, b raidstorage.Backend) {
			dst := mirrorfixture.Open(d.t, raidstorage.Config{Membership: new(raidstorage.MemoryRegister), Backends: []raidstorage.Backend{b}})
			defer dst.Close()
			copyTo(d, dst, d.m)
			wantSame(d.t, "warning", warnsOfDamage(dst), true)
			_, err := raidstorage.Copy(d.t.Context(), memstorage.New("without sums"), d.m, raidstorage.CopyOptions{})
			wantSame(d.t, "a copy that would drop the mark is refused", heal.IsLost(err), true)
		},
		"Copy between files": func(d *disks, _, b raidstorage.Backend) {
			src, err := filestorage.Open(d.t.Context(), d.file(0), filestorage.Options{BlobDir: filepath.Join(d.dirs[0], "blobs"), ReadOnly: true})
			wantSame(d.t, "open", err, nil)
			defer src.Close()
			dst, err := b.Open(d.t.Context())
			wantSame(d.t, "open", err, nil)
			defer dst.Close()
			copyTo(d, dst, src)
		},
	} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				all := d.fillFirst()
				d.replaceBlob(0, rottenBlob)
				fill(d, all[0], all[1])
				d.wantKnownDamage(all[1], 1)
				d.wantRefusedDownloads()
			})
		})
	}
}

func TestResyncCopiesManyBlobsWithBadSectors(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		disk := d.withReadErrors()
		all := d.fillFirst()
		d.addBlobs(40) // enough to be written in bulk
		for _, path := range d.blobFiles(0) {
			disk.add(t, path, 0, syscall.EIO)
		}
		d.restartWith(all...)
		d.lose(0, 4, d.tids[5])
		wantSame(t, "repaired", verify(t, d.m, raidstorage.VerifyOptions{Blobs: true, Repair: true}).Repaired, 0)
		d.wantKnownDamage(all[1], 41)
		_, err := mirrorfixture.ReadBlob(d.m.OpenBlob(t.Context(), 4, d.tids[5]))
		wantSame(t, "a client gets no invented bytes", heal.IsLost(err), true)
		verify(t, d.m, raidstorage.VerifyOptions{Blobs: true, Repair: true, AcceptDamage: true})
		_, err = mirrorfixture.ReadBlob(d.m.OpenBlob(t.Context(), 4, d.tids[5]))
		wantSame(t, "a read of the accepted blob", err, nil)
	})
}

func TestUnreadableBlobDoesNotKeepASiteUnmirrored(t *testing.T) {
	for _, role := range []raidstorage.Role{raidstorage.RoleFull, raidstorage.RoleAsync} {
		for _, kind := range []string{"bad sector", "locked", "target without sums"} {
			t.Run(fmt.Sprint(role, kind), func(t *testing.T) {
				onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
					disk := d.withReadErrors()
					all, cause := d.fillFirst(), syscall.EIO
					switch kind {
					case "locked":
						cause = syscall.EACCES
						fallthrough
					case "bad sector":
						wantSame(t, "lose the sums", os.Truncate(d.file(0)+".blobsums", 0), nil)
					default:
						all[1].Open = mirrorfixture.NewMemories(1).Config().Backends[0].Open
					}
					disk.add(t, d.blobFiles(0)[0], 0, cause)
					all[1].Role = role
					d.restartWith(all...)
					last := d.put(map[raidstorage.OID]string{2: storagetest.Pickled("later")})
					letPass(time.Second)
					wantSame(t, "mirrored", d.m.Status().Backends[1].LastTID, last)
					wantSame(t, "warning", warnsOfDamage(d.m), true)
					if disk.clear(); kind != "target without sums" {
						letPass(20 * time.Minute)
						wantSame(t, "blob", string(d.all(1)[d.blobFile(1, 4, d.tids[5])]), intactBlob)
					}
				})
			})
		}
	}
}

func TestVerificationCuresAFollowersDamagedBlob(t *testing.T) {
	for want, opts := range map[string]raidstorage.VerifyOptions{intactBlob: {Blobs: true}, rottenBlob: {Blobs: true, Repair: true, AcceptDamage: true}} {
		t.Run(want, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				all := d.fillFirst()
				d.replaceBlob(0, rottenBlob)
				all[1].Role = raidstorage.RoleAsync
				d.restartWith(all...)
				d.replaceBlob(0, want)
				verify(t, d.m, opts)
				letPass(time.Second)
				wantSame(t, "warning", warnsOfDamage(d.m), false)
				wantSame(t, "blob", string(d.all(1)[d.blobFile(1, 4, d.tids[5])]), want)
			})
		})
	}
}

func TestNewRevisionDoesNotHideADamagedBlob(t *testing.T) {
	onCheckedFiles(t, 1, func(t *testing.T, d *disks) {
		m := d.fill()
		later := storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return raidstorage.StoreBlob(t.Context(), txn, 4, d.tids[5], []byte(blobRecord), strings.NewReader("later"))
		})
		d.replaceBlob(0, rottenBlob)
		_, err := rewindTo(t, m, d.tids[5])
		wantSame(t, "rewind refused", errors.Is(err, past.ErrMissingBlob), true)
		for _, opts := range []past.RewindOptions{{To: d.tids[5], DryRun: true}, {To: d.tids[5], AllowMissingBlobs: true}} {
			report, err := past.MirrorOf(m).Rewind(t.Context(), opts)
			wantSame(t, "rewind", fmt.Sprint(report.MissingBlobs, report.Objects, err), "1 0 <nil>")
		}
		undo := storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error { return raidstorage.Undo(t.Context(), txn, later) })
		_, err = mirrorfixture.ReadBlob(m.OpenBlob(heal.ForCopy(t.Context()), 4, undo))
		mirrorfixture.WantErr[*heal.DamagedBlobError](t, "the blob of the undo", err)
	})
}

// packAgain makes a pack that frees something.
func (d *disks) packAgain() {
	last := d.put(map[raidstorage.OID]string{2: storagetest.Pickled("again")})
	wantSame(d.t, "pack", d.m.Pack(d.t.Context(), raidstorage.PackOptions{Through: last}), nil)
}

func TestBlobsFromBeforeThePackRepairTheCurrentOnes(t *testing.T) {
	harms := map[string]func(d *disks, i int){
		"missing": func(d *disks, i int) { d.lose(i, 4, d.tids[5]) },
		"damaged": func(d *disks, i int) { d.replaceBlob(i, fmt.Sprint("damage ", i)) },
		"missing with its sums": func(d *disks, i int) {
			d.lose(i, 4, d.tids[5])
			wantSame(d.t, "lose the sums", os.Truncate(d.file(i)+".blobsums", 0), nil)
		},
	}
	for name, harm := range harms {
		for _, packs := range []int{0, 2} {
			t.Run(fmt.Sprint(name, packs), func(t *testing.T) {
				onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
					d.fill()
					d.packAgain()
					wantSame(t, "remove", os.RemoveAll(filepath.Join(d.dirs[0], "blobs.old")), nil)
					harm(d, 0)
					harm(d, 1)
					for range packs {
						d.packAgain()
					}
					r := verify(t, d.m, raidstorage.VerifyOptions{Blobs: true, Repair: true})
					wantSame(t, "repaired", r.Repaired, r.Findings)
					for i := range d.dirs {
						wantSame(t, "blob", string(d.all(i)[d.blobFile(i, 4, d.tids[5])]), intactBlob)
					}
					wantSame(t, "lost", d.m.Status().Membership.LostBlobs, nil)
				})
			})
		}
	}
}

func TestBlobsFromBeforeThePackDoNotOverruleAPerson(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fill()
		d.packAgain()
		d.replaceBlob(0, "converted")
		d.replaceBlob(1, "converted")
		verify(t, d.m, raidstorage.VerifyOptions{Blobs: true, Repair: true})
		d.packAgain()
		for i, dir := range d.dirs {
			wantSame(t, "blob", string(d.all(i)[d.blobFile(i, 4, d.tids[5])]), "converted")
			kept, _ := os.ReadFile(filepath.Join(dir, "blobs", "damaged", fmt.Sprintf("%v-%v.0", raidstorage.OID(4), d.tids[5])))
			wantSame(t, "kept", string(kept), intactBlob)
		}
	})
}
