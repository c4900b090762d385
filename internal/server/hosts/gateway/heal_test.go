package gateway_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// rottingSite is a site whose leaders reach the other hosts through their cluster ports, with a model of its contents.
type rottingSite struct {
	*site
	random  *rand.Rand
	logs    map[*host]string // the paths of the files
	objects [6]object        // by oid; the odd ones have blobs
}

type object struct {
	serial     storage.TID
	data, blob string
}

func newRottingSite(t *testing.T, seed uint64) *rottingSite {
	var ports []*remote.Server
	var serving sync.WaitGroup
	temp := t.TempDir()
	t.Cleanup(func() { // after the mirrors have closed
		for _, port := range ports {
			_ = port.Close()
		}
		serving.Wait()
	})
	s := &rottingSite{site: newSiteWith(t, filestorage.Sync, nil), random: rand.New(rand.NewPCG(seed, 0)), logs: make(map[*host]string)}
	for _, h := range s.hosts {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		s.check(err)
		port := remote.NewServer(remote.ServerConfig{Exporter: func(name string) *remote.Exporter { return h.exporters[name] }, ZEO: zeoserver.Config{TempDir: temp}})
		serving.Go(func() { _ = port.Serve(l) })
		backend, _ := h.exporters["1"].Hold()
		ports, h.port, s.logs[h] = append(ports, port), l.Addr().String(), backend.Name()
	}
	s.check(s.switchOver(t.Context(), s.hosts[0]))
	for oid := range s.objects {
		s.change(storage.OID(oid))
	}
	return s
}

func (s *rottingSite) text(limit int) string {
	var text strings.Builder
	for range 1 + s.random.IntN(limit/16) {
		fmt.Fprintf(&text, "%016x", s.random.Uint64())
	}
	return text.String()
}

// change commits a new revision.
func (s *rottingSite) change(oid storage.OID) {
	s.Helper()
	ctx, o := s.Context(), &s.objects[oid]
	txn, err := s.mirror().Begin(ctx, storage.Meta{})
	s.check(err)
	if oid%2 == 0 {
		o.data = storagetest.Pickled(s.text(12 << 10))
		s.check(txn.Store(ctx, oid, o.serial, []byte(o.data)))
	} else {
		o.data, o.blob = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N.", s.text(2<<20>>s.random.IntN(10))
		s.check(raidstorage.StoreBlob(ctx, txn, oid, o.serial, []byte(o.data), strings.NewReader(o.blob)))
	}
	_, err = txn.Vote(ctx)
	s.check(err)
	o.serial, err = txn.Finish(ctx)
	s.check(err)
}

// wantCommitted reads all objects and blobs with a new client of h.
func (s *rottingSite) wantCommitted(h *host) {
	s.Helper()
	ctx := s.Context()
	s.awaitServing()
	c, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{h.address.Load().(string)}, Storage: "1", TempDir: s.TempDir()})
	s.check(err)
	defer c.Close()
	for oid, want := range s.objects {
		rev, err := c.LoadBefore(ctx, storage.OID(oid), storage.MaxTID)
		got := object{serial: rev.Serial, data: string(rev.Data)}
		if err == nil && want.blob != "" {
			got.blob, err = mirrorfixture.ReadBlob(c.OpenBlob(ctx, storage.OID(oid), want.serial))
		}
		if err != nil || got != want {
			s.Fatalf("a client of host %s has not read what was committed to object %d (error: %v)", h.name, oid, err)
		}
	}
}

// files returns the paths of the log and the blobs of h.
func (s *rottingSite) files(h *host) []string {
	paths := []string{s.logs[h]}
	s.check(filepath.WalkDir(filepath.Join(filepath.Dir(s.logs[h]), "blobs", "0x00"), func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".blob") {
			paths = append(paths, path)
		}
		return err
	}))
	return paths
}

func (s *rottingSite) contents(path string) []byte {
	data, err := os.ReadFile(path)
	s.check(err)
	return data
}

// identical reports whether all hosts have the same bytes.
func (s *rottingSite) identical() bool {
	return !slices.ContainsFunc(s.hosts[1:], func(h *host) bool {
		return !slices.EqualFunc(s.files(h), s.files(s.hosts[0]), func(a, b string) bool { return bytes.Equal(s.contents(a), s.contents(b)) })
	})
}

// rot changes a file in place.
func (s *rottingSite) rot(path string, change func([]byte) []byte) {
	s.check(os.Chmod(path, 0o600))
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	s.check(err)
	data, err := io.ReadAll(f)
	s.check(err)
	if filepath.Ext(path) == ".fs" { // a new leader may be voting and aborting at its end
		data = withoutVoted(data)
	}
	size := len(data)
	if data = change(data); len(data) < size {
		s.check(f.Truncate(int64(len(data))))
	}
	_, err = f.WriteAt(data, 0)
	s.check(errors.Join(err, f.Close()))
}

// withoutVoted returns the finished transactions of an intact log.
func withoutVoted(log []byte) []byte {
	const magic, length, status, trailer = 4, 8, 16, 8
	end := magic
	for end+status < len(log) && log[end+status] != 'c' {
		end += int(binary.BigEndian.Uint64(log[end+length:])) + trailer
	}
	return log[:end]
}

// rotObjects damages a record and a blob of h.
func (s *rottingSite) rotObjects(h *host) {
	s.rot(s.logs[h], func(log []byte) []byte {
		log[bytes.Index(log, []byte(s.objects[2].data))+len(s.objects[2].data)/2] ^= 1
		return log
	})
	s.rot(s.files(h)[1], func(blob []byte) []byte { return blob[:len(blob)/2] })
}

// rotAnywhere damages one file of h.
func (s *rottingSite) rotAnywhere(h *host) {
	const block = 4096
	files, kinds := s.files(h), []string{"a flipped bit", "a zeroed block", "a misplaced block"}
	path := files[0]
	if s.random.IntN(3) == 0 {
		path, kinds = files[1+s.random.IntN(len(files)-1)], append(kinds, "a cut")
	}
	s.rot(path, func(data []byte) []byte {
		kind, at := s.random.IntN(len(kinds)), s.random.IntN(len(data))
		s.Logf("host %s: %s at %d of %d in %s", h.name, kinds[kind], at, len(data), filepath.Base(path))
		around := data[at-at%block : min(len(data), at-at%block+block)]
		switch kind {
		case 0:
			data[at] ^= 1 << s.random.IntN(8)
		case 1:
			clear(around)
		case 2:
			copy(around, data[s.random.IntN(len(data))/block*block:])
		default:
			data = data[:at]
		}
		return data
	})
}

func (s *rottingSite) awaitInSync() {
	s.Helper()
	s.await("all backends are in sync", func() bool {
		return !slices.ContainsFunc(s.mirror().Status().Backends, func(b raidstorage.BackendStatus) bool { return b.State != raidstorage.StateInSync })
	})
}

func TestReadsRepairTheBackendOfAnyHost(t *testing.T) {
	t.Parallel()
	for i, role := range []string{"leader", "standby"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			s := newRottingSite(t, 1)
			s.rotObjects(s.hosts[i])
			s.await("the repairs", func() bool {
				s.wantCommitted(s.hosts[i])
				return s.identical()
			})
			s.await("the leader counts them", func() bool { return s.mirror().Status().Backends[i].Counters.Repairs == 2 })
		})
	}
}

// startingPeers are those of a mirror that has opened no other copy yet.
type startingPeers struct{}

func (startingPeers) Report(heal.Fault) {}

func (startingPeers) Sources(context.Context) iter.Seq2[heal.Source, error] {
	return func(func(heal.Source, error) bool) {}
}

// Without rule W18: a starting leader offers no other copy, and the standby serves its damage.
func TestAStandbyServesNoDamageDuringATakeover(t *testing.T) {
	t.Parallel()
	s := newRottingSite(t, 1)
	old, standby := s.leader.Load(), s.hosts[1]
	c := s.client(standby)
	s.check(c.sync())
	s.awaitLocalReads(c, standby, 0)
	s.rotObjects(standby)
	s.isolate(old.host)
	refused := standby.refused.Load()
	s.await("the standby looks for a leader", func() bool { return standby.refused.Load() > refused })
	_, err := standby.exporters["1"].Export(openargs.WithPeers(t.Context(), startingPeers{}), s.elect(standby).Number())
	s.check(err)

	ended := standby.endedLoads.Load()
	c.send(zeowire.LoadBefore, zeowire.OID(2), zeowire.TID(c.last()+1))
	s.await("the local load", func() bool { return standby.endedLoads.Load() > ended })
	s.failOver(s.hosts[2], nil)
	reply, err := c.receive()
	s.check(err)
	items, _ := reply.Items()
	if data, _ := items[0].Bytes(); string(data) != s.objects[2].data {
		t.Error("the client has read the damage")
	}
}

// One host at a time has a damaged file, while leaders change, pack and commit. RAIDSTORAGE_GATEWAY_HISTORIES sets the
// number of histories.
func TestNoClientReadsRandomDamage(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_GATEWAY_HISTORIES", seeded.Size(1, 10))
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			s := newRottingSite(t, seed)
			for range 3 {
				s.step()
				s.rotAnywhere(s.hosts[s.random.IntN(len(s.hosts))])
				for range s.random.IntN(3) {
					s.step()
				}
				for _, i := range s.random.Perm(len(s.hosts)) {
					s.wantCommitted(s.hosts[i])
				}
				s.awaitInSync()
				report, err := s.mirror().Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true})
				s.check(err)
				s.await(fmt.Sprintf("identical copies after %+v", report), s.identical)
			}
		})
	}
}

// step makes one random change.
func (s *rottingSite) step() {
	next := s.hosts[(slices.Index(s.hosts, s.leader.Load().host)+1+s.random.IntN(2))%len(s.hosts)]
	oid := storage.OID(s.random.IntN(len(s.objects)))
	switch s.random.IntN(4) {
	case 0:
		s.Log("failover to", next.name)
		s.failOver(next, nil)
	case 1:
		s.Log("restart with", next.name)
		s.restart(next)
	case 2:
		s.Log("pack")
		s.change(oid)
		s.check(s.mirror().Pack(s.Context(), storage.PackOptions{Through: s.objects[oid].serial}))
	default:
		s.Log("commit to", oid)
		s.change(oid)
	}
	s.awaitInSync()
}
