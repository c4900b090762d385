package compat

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestAdoptionProtocol makes each use of the call "adopt", with the arguments that a leader gives it. The listing has
// each request as one line, because the combination of its fields selects what a host does, so that even an addition
// can change its meaning. It also has the reply, and what the call has done to a real backend.
func TestAdoptionProtocol(t *testing.T) {
	t.Parallel()
	l := &adoptionListing{t: t}
	l.afterVerification()
	l.afterSteadyVerification()
	l.afterWholeVerification()
	l.compare()
	l.trust()
	l.listBlobs()
	l.confirmCopy()
	keep(t, "adoption-wire", l.lines)
}

// afterVerification adopts what a verification has found equal.
func (l *adoptionListing) afterVerification() {
	for name, a := range map[string]sumkeeper.Verification{
		"verified":                {Through: 400, Agreed: true, Blobs: true, Whole: true, Steady: true},
		"verified without blobs":  {Through: 400, Agreed: true},
		"verified without a peer": {Through: 400, Blobs: true},
		"verified in part":        {Through: 200, Agreed: true, Blobs: true},
		"verified with a dispute": {Through: 400, Agreed: true, Blobs: true, Except: []uint64{100, 300}},
	} {
		b := l.open(unsummedFiles(l.t), nil)
		b.complete(name, adoptVerified(a))
		b.listState(name)
	}
}

// afterSteadyVerification changes the log between a verification and its adoption. That shows which read the sums come from.
func (l *adoptionListing) afterSteadyVerification() {
	t, ctx := l.t, l.t.Context()
	for name, steady := range map[string]bool{"verified, steady": true, "verified, not steady": false} {
		b := l.open(unsummedFiles(t), nil)
		objects, err := b.s.(inventory.Taker).TakeInventory(heal.Direct(ctx), 100)
		testutil.Must(t, err)
		request := inventory.DigestRequest{Through: 400, Limit: inventory.Limit{Bytes: 1 << 20, Time: time.Hour}}
		_, err = objects.(inventory.Digester).Digest(heal.Direct(ctx), request)
		testutil.Must(t, err)
		objects.Close()
		flipBit(t, b.dir+"/Data.fs", "padding")
		b.complete(name, adoptVerified(sumkeeper.Verification{Through: 400, Agreed: true, Blobs: true, Steady: steady}))
		_, err = b.s.LoadBefore(heal.WithMode(ctx, heal.Strict), 0, raidstorage.MaxTID)
		l.add(name, "the later change counts as damage = %v", errors.As(err, new(*raidstorage.CorruptError)))
	}
}

// afterWholeVerification confirms the sums of the blobs beside a rewritten log. They then outrank a replaced file.
func (l *adoptionListing) afterWholeVerification() {
	for name, whole := range map[string]bool{"verified, whole": true, "verified, not whole": false} {
		b := l.open(rewrittenFiles(l.t), nil)
		b.complete(name, adoptVerified(sumkeeper.Verification{Through: 400, Blobs: true, Whole: whole}))
		setBlob(l.t, b.dir, 2, "another length")
		b.listState(name)
	}
}

// compare has a backend adopt the blobs that its peer has too.
func (l *adoptionListing) compare() {
	peer := unsummedFiles(l.t)
	setBlob(l.t, peer, 2, "blob X")
	source := namedSource{openFile(l.t, peer)}
	for name, cursor := range map[string]int64{"compare": 0, "compare only blobs": sumkeeper.BlobsOnly} {
		b := l.open(unsummedFiles(l.t), source)
		b.completeFrom(name, adoptMatching, cursor)
		b.listState(name)
	}
}

// trust ends the mark of a rewritten log. Only an operator's choice also accepts a replaced blob.
func (l *adoptionListing) trust() {
	for name, chosen := range map[string]bool{"trust": false, "trust chosen files": true} {
		dir := rewrittenFiles(l.t)
		setBlob(l.t, dir, 2, "another length")
		b := l.open(dir, nil)
		b.listState("before " + name)
		b.call(name, trust(chosen))
		b.listState(name)
		l.add(name, "a strict read of the replaced blob passes = %v", b.passes())
	}
}

// listBlobs lists pages of blobs, which must change nothing.
func (l *adoptionListing) listBlobs() {
	b := l.open(unsummedFiles(l.t), nil)
	first := b.call("list the first blob", listBlobs(sumkeeper.BlobRange{Through: 200}))
	next := b.call("list the next blobs", listBlobs(sumkeeper.BlobRange{After: lastBlob(l.t, first), Through: 400}))
	b.call("list the end", listBlobs(sumkeeper.BlobRange{After: lastBlob(l.t, next), Through: 400}))
	b.listState("list")
}

func lastBlob(t *testing.T, reply adopted) sumkeeper.BlobDigest {
	t.Helper()
	if reply.Page == nil || len(reply.Page.Blobs) == 0 {
		t.Fatalf("the reply %+v has no blobs", reply)
	}
	return reply.Page.Blobs[len(reply.Page.Blobs)-1]
}

// confirmCopy copies a log without sums as bytes, and makes each step of its confirmation, first with wrong arguments.
func (l *adoptionListing) confirmCopy() {
	t, ctx := l.t, l.t.Context()
	target := l.open(t.TempDir(), nil)
	source := l.open(unsummedFiles(t), namedSource{target.s.(heal.Source)})
	target.listState("before mark target")
	target.call("mark target", markTarget)
	target.listState("mark target")
	copyBytes(t, target.s, source.s)
	prefix, err := target.s.(native.ByteCopier).Prefix(ctx)
	testutil.Must(t, err)
	other := prefix
	other.Digest[0]++
	try := func(b *adopter, name string, a sumsCall) {
		b.complete(name, a)
		b.listState(name)
	}
	try(source, "settle source too early", settle(sumkeeper.Keeper.SettleSource, prefix))
	try(source, "reread log, different", rereadLog(other))
	try(source, "reread log", rereadLog(prefix))

	listed := target.call("list the copy", listBlobs(sumkeeper.BlobRange{Through: prefix.Last}))
	wrong := lastBlob(t, listed)
	wrong.Sum++
	source.call("reread blobs, different", rereadBlobs(prefix, wrong))
	source.listState("reread blobs, different")
	source.call("reread blobs", rereadBlobs(prefix, listed.Page.Blobs...))
	source.listState("reread blobs")

	source.completeFrom("compare after the copy", adoptMatching, prefix.End)
	source.listState("compare after the copy")
	try(target, "settle target, different", settle(sumkeeper.Keeper.SettleTarget, other))
	try(target, "settle source, to the target", settle(sumkeeper.Keeper.SettleSource, prefix))
	try(target, "settle target", settle(sumkeeper.Keeper.SettleTarget, prefix))
	try(source, "settle source", settle(sumkeeper.Keeper.SettleSource, prefix))
}

// adoptionListing collects the lines of TestAdoptionProtocol. Each begins with the name of a step.
type adoptionListing struct {
	t     *testing.T
	lines []string
}

func (l *adoptionListing) add(step, format string, args ...any) {
	l.lines = append(l.lines, step+": "+fmt.Sprintf(format, args...))
}

// adopter is a backend on another host.
type adopter struct {
	*adoptionListing
	s     raidstorage.Storage
	dir   string
	wire  *wiretap
	peers *stubPeers
}

// open exports the files in dir. peer is their other copy, or nil.
func (l *adoptionListing) open(dir string, peer heal.Source) *adopter {
	b := &adopter{adoptionListing: l, dir: dir, wire: &wiretap{}, peers: &stubPeers{source: peer}}
	b.s = checkedFile(l.t, b.wire, dir, b.peers)
	return b
}

func (b *adopter) adopt(a sumsCall, cursor int64) adopted {
	b.t.Helper()
	reply, err := a(b.t.Context(), b.s.(sumkeeper.Keeper), cursor)
	testutil.Must(b.t, err)
	return reply
}

// call makes one call, and lists its request and its reply.
func (b *adopter) call(step string, a sumsCall) adopted {
	b.t.Helper()
	return b.callAt(step, a, 0)
}

func (b *adopter) callAt(step string, a sumsCall, cursor int64) adopted {
	b.t.Helper()
	var result adopted
	request, reply := b.wire.exchange(b.t, "adopt", func() { result = b.adopt(a, cursor) })
	b.add(step, "leader: %s", strings.Join(slices.Sorted(slices.Values(request)), "; "))
	b.lines = append(b.lines, prefixed(step+": host: ", reply)...)
	flatten("leader got Adopted", reflect.ValueOf(result), func(line string) { b.add(step, "%s", line) })
	return result
}

// complete repeats a call until it is done, and lists each repetition.
func (b *adopter) complete(step string, a sumsCall) {
	b.t.Helper()
	b.completeFrom(step, a, 0)
}

func (b *adopter) completeFrom(step string, a sumsCall, cursor int64) {
	b.t.Helper()
	for i := 1; i < 10; i++ {
		result := b.callAt(fmt.Sprintf("%s: call %d", step, i), a, cursor)
		if cursor = result.Cursor; result.Done {
			return
		}
	}
	b.t.Fatalf("%s does not end", step)
}

// listState lists the marks of the backend, and which of its data has sums.
func (b *adopter) listState(step string) {
	b.t.Helper()
	c, err := b.s.(sumkeeper.Keeper).Coverage(b.t.Context())
	testutil.Must(b.t, err)
	b.add(step, "then %d of %d bytes have sums", c.Covered, c.Bytes)
	b.add(step, "then uncompared %v, rewritten %v, bare %v, bare blobs %v", c.UncomparedImport, c.Rewritten, c.OpenedWithoutSums, c.OpenedWithoutBlobSums)
	listed := b.adopt(listBlobs(sumkeeper.BlobRange{Through: 400}), 0)
	if listed.Page == nil {
		b.t.Fatalf("%s: the host lists no blobs", step)
	}
	for _, blob := range listed.Page.Blobs {
		b.add(step, "then blob %d has the digest %x, unsummed %v", blob.OID, blob.Sum, blob.Unsummed)
	}
}

// passes reports whether blob 2 passes a strict read.
func (b *adopter) passes() bool {
	return !readBlob(heal.WithMode(b.t.Context(), heal.Strict), b.t, b.s, 2).Corrupt
}

// exchange returns the fields of the request with the given verb that call sends, and those of its reply.
func (w *wiretap) exchange(t *testing.T, verb string, call func()) (request, reply []string) {
	t.Helper()
	before := make(map[*tappedConn][2]int)
	w.mu.Lock()
	for _, c := range w.conns {
		before[c] = [2]int{c.leader.Len(), c.host.Len()}
	}
	w.mu.Unlock()
	call()
	find := func(sent []byte, verb string) []string {
		at := bytes.Index(sent, []byte(`"say":"`+verb+`"`))
		if at < 0 {
			return nil
		}
		_, fields, _ := nextMessage(t, bytes.NewBuffer(sent[bytes.LastIndexByte(sent[:at], '\n')+1:]))
		return fields
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		if request = find(c.leader.Bytes()[before[c][0]:], verb); request != nil {
			return request, find(c.host.Bytes()[before[c][1]:], "done")
		}
	}
	t.Fatalf("the leader has not sent %q", verb)
	return nil, nil
}

// writeLog writes a log without transaction checksums, as Python does. Transaction 100 fills more than a block, and
// is followed by one for each blob.
func writeLog(t *testing.T, dir string, blobs ...string) {
	t.Helper()
	ctx := t.Context()
	s, err := filestorage.Open(ctx, dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs", Durability: filestorage.NoSync})
	testutil.Must(t, err)
	storagetest.Transact(t, s, raidstorage.Meta{TID: 100}, func(txn raidstorage.Txn) error {
		return txn.Store(ctx, 0, 0, []byte(storagetest.Pickled(strings.Repeat("padding ", 5000), 1, 2, 3)))
	})
	for i, text := range blobs {
		oid := raidstorage.OID(i + 1)
		storagetest.Transact(t, s, raidstorage.Meta{TID: blobTID(oid)}, func(txn raidstorage.Txn) error {
			return txn.(raidstorage.BlobTxn).StoreBlob(ctx, oid, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader(text))
		})
	}
	testutil.Must(t, s.Close())
}

// blobTID returns the transaction in which writeLog stores the blob of an object.
func blobTID(oid raidstorage.OID) raidstorage.TID { return raidstorage.TID(100 + 100*oid) }

// setBlob replaces the file of a blob that writeLog has stored.
func setBlob(t *testing.T, dir string, oid raidstorage.OID, text string) {
	t.Helper()
	path := dir + "/blobs/" + blobdir.File("bushy", oid, blobTID(oid))
	testutil.Must(t, os.Remove(path))
	testutil.Must(t, os.WriteFile(path, []byte(text), 0o600))
}

// summedFiles returns a directory with a log, three blobs, and their sums.
func summedFiles(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	writeLog(t, dir, "blob 1", "blob 2", "blob 3")
	return dir
}

// unsummedFiles is like summedFiles without the sums.
func unsummedFiles(t *testing.T) string {
	t.Helper()
	dir := summedFiles(t)
	removeAll(t, dir+"/Data.fs.*")
	return dir
}

// rewrittenFiles is like summedFiles, after another program has cut the last transaction off.
func rewrittenFiles(t *testing.T) string {
	t.Helper()
	dir, shorter := summedFiles(t), t.TempDir()
	writeLog(t, shorter, "blob 1", "blob 2")
	testutil.Must(t, os.Rename(shorter+"/Data.fs", dir+"/Data.fs"))
	removeAll(t, dir+"/blobs/"+blobdir.File("bushy", 3, blobTID(3)))
	return dir
}

// removeAll removes the files and directories that match a pattern.
func removeAll(t *testing.T, pattern string) {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	testutil.Must(t, err)
	for _, path := range paths {
		testutil.Must(t, os.RemoveAll(path))
	}
}
