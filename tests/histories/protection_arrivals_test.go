package histories_test

// This file has the steps in which the mirror itself writes, copies or reopens data.

import (
	"cmp"
	"os"
	"slices"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
)

func (r *protRun) undoBlobs() {
	r.commitBlobs()
	r.undoIn(protClient{r.m})
}

func (r *protRun) pack() {
	r.commitBlobs()
	r.work()
	r.awaitHealth()
	r.release(r.dir)
	r.packIn(r.m)
}

// packAll leaves only the current revisions of the reachable objects.
func (r *protRun) packAll() {
	r.await(func(s raidstorage.Status) string { return cmp.Or(protOutOfSync(s), r.backup.lag(s.LastTID)) })
	r.release(r.dir)
	r.tids = r.tids[len(r.tids)-1:]
	r.packWith(raidstorage.PackOptions{Through: r.tids[0], GC: true}, r.m)
}

func (r *protRun) rewind() {
	to := protPick(r, r.tids...)
	r.commitBlobs()
	r.note("rewind to %v", to)
	_, err := past.MirrorOf(r.m).Rewind(r.ctx, past.RewindOptions{To: to})
	r.must("rewind", err)
	r.catchUp()
	current := make(map[raidstorage.OID]protBlob)
	for _, b := range r.blobs() {
		current[b.oid] = b
	}
	for _, b := range slices.Backward(r.blobs()) { // the model has taken the new blobs from the mirror
		if now, unchecked := current[b.oid]; unchecked && b.tid <= to {
			r.wantBlob(protBlob{b.oid, now.tid, b.data})
			delete(current, b.oid)
		}
	}
}

func (r *protRun) resync() {
	name := protPick(r, r.full()...)
	r.must("disable "+name, r.m.Disable(r.ctx, name, "maintenance"))
	r.commitBlobs()
	r.work()
	r.must("recover "+name, r.m.Recover(r.ctx, name))
}

// add gives the mirror an empty backend.
func (r *protRun) add(follows bool) {
	name := r.tempName("n")
	if follows {
		r.follower = name
	}
	r.note("add %s", name)
	r.must("mkdir", os.Mkdir(r.home(name), 0o700))
	r.must("add", r.m.Add(r.ctx, r.backend(name)))
	r.names = append(r.names, name)
	r.await(protOutOfSync)
}

func (r *protRun) retire(name string) {
	r.note("remove %s", name)
	r.must("remove", r.m.Remove(r.ctx, name))
	r.names = slices.DeleteFunc(slices.Clone(r.names), func(other string) bool { return other == name })
	r.forget(name)
}

// fill replaces the oldest backend.
func (r *protRun) fill() {
	if asBytes := r.oneIn(3); asBytes {
		r.commitText(rotReachable, limits.MinByteCopy-1)
	}
	r.add(false)
	r.retire(r.full()[0])
}

// promote replaces the oldest backend with a follower.
func (r *protRun) promote() {
	if r.follower == "" {
		r.add(true)
	}
	r.commitBlobs()
	r.note("promote %s", r.follower)
	r.must("promote", r.m.Promote(r.ctx, r.follower))
	r.follower = ""
	r.await(protOutOfSync)
	settings := r.m.Settings()
	for i := range settings.Backends {
		settings.Backends[i].Role = raidstorage.RoleFull
	}
	r.must("configure the new role", r.m.Change(r.ctx, settings))
	r.retire(r.names[0])
}

func (r *protRun) restart() {
	r.work()
	r.stop()
	r.start()
	r.wantSumsKept()
}

func (r *protRun) crash() {
	r.commitBlobs()
	r.work()
	r.kill()
	r.start()
	r.wantSumsKept()
}

// failOver ends only the mirror. In a cluster, the backends stay open for the next leader.
func (r *protRun) failOver() {
	r.commitBlobs()
	synctest.Wait()
	closed := r.hosts.crashLeader()
	_ = r.closeMirror() // it may be unable to record that
	closed()
	r.start()
	r.wantSumsKept()
}
