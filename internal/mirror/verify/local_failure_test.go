package verify_test

import (
	"errors"
	"io/fs"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestBlobThatALocalErrorHidesIsNotRecordedAsLost(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 2)
	tid := m.commit(1, "", "blob")
	m.setBlob(0, 1, tid, "")
	m.all[1].Inject(storagetest.Fault{Call: storagetest.CallIterate, Err: &fs.PathError{Op: "open", Path: "blob", Err: syscall.EMFILE}})
	report, err := m.Run(t.Context(), verify.Options{Blobs: true, MaxFindings: 100}, verify.Report{})
	if !errors.Is(err, syscall.EMFILE) || m.lost != nil || m.all[1].Failed() {
		t.Errorf("got %v, the findings %v, the lost blobs %v and the failure %v", err, report.Listed, m.lost, m.all[1].failure)
	}
}
