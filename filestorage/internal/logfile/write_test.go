package logfile

import (
	"bytes"
	"errors"
	"os"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
)

func TestFailedCallIsReportedAndChangesNoByte(t *testing.T) {
	run := []Txn{{Pos: 0, End: 100, Status: ' '}, {Pos: 100, End: 200, Status: ' '}}
	rewrite := func(l *checkedLog) error { return l.Rewrite(0, checkedSize, func(int64, error) bool { return false }) }
	together := func(l *checkedLog) error { return l.Finish(run, true) }
	overwrite := func(l *checkedLog) error { return l.Overwrite([]byte("new"), 10) }
	reads, writes := faultyFile{readErr: syscall.EIO}, faultyFile{writeErr: failWith(syscall.EIO)}
	for name, c := range map[string]struct {
		call   func(*checkedLog) error
		faults faultyFile
	}{
		"write of a status":      {func(l *checkedLog) error { return l.Finish(run, false) }, writes},
		"read of a run":          {together, reads},
		"write of a run":         {together, writes},
		"read for a rewrite":     {rewrite, reads},
		"rewrite":                {rewrite, writes},
		"read for an overwrite":  {overwrite, reads},
		"overwrite":              {overwrite, writes},
		"fsync":                  {func(l *checkedLog) error { return l.Sync() }, faultyFile{syncErr: syscall.EIO}},
		"fsync of a closed file": {func(l *checkedLog) error { l.must(l.disk.Close()); return l.SyncAsync() }, faultyFile{}},
	} {
		t.Run(name, func(t *testing.T) {
			l := newCheckedLog(t)
			c.faults.File = l.faults.File
			*l.faults = c.faults
			if err := c.call(l); err == nil {
				t.Error("the failure is not reported")
			}
			if l.wantFile(l.good); len(l.Failing(l.good, 0)) > 0 {
				t.Error("the sums have changed")
			}
		})
	}
}

func TestCopiedTransactionKeepsItsStatusUntilItIsFinished(t *testing.T) {
	l := newEmptyLog(t)
	l.must(l.WriteAhead([]byte("c"), StatusOffset))
	l.must(l.AppendCopied(l.good, 0, true))
	l.good[StatusOffset] = 'c'
	l.wantFile(l.good)
}

// faultyFS gives its faults to the file that it creates.
type faultyFS struct {
	vfs.FS
	faults *faultyFile
}

func (d faultyFS) Create(path string) (_ vfs.File, err error) {
	d.faults.File, err = d.FS.Create(path)
	return d.faults, err
}

func TestFlushedReplacementIsDurableOrFails(t *testing.T) {
	for _, faults := range []*faultyFile{{}, {writeErr: failWith(syscall.EIO)}, {syncErr: syscall.EIO}} {
		l := newCheckedLog(t)
		l.log.FS = faultyFS{l.log.FS, faults}
		next, err := l.log.NewReplacement(t.Context, true, false)
		l.must(err)
		defer next.Close()
		next.Append(l.good)
		err = next.Flush(true)
		if fails := faults.writeErr != nil || faults.syncErr != nil; fails != (err != nil) || !fails && !bytes.Equal(faults.durable, l.good) {
			t.Errorf("%d bytes are durable: %v", len(faults.durable), err)
		}
	}
}

func TestReplacementThatAnotherProcessHasLockedIsNotInstalled(t *testing.T) {
	l := newCheckedLog(t)
	next, err := l.log.NewReplacement(t.Context, false, false)
	l.must(err)
	defer next.Close()
	other, err := OpenReader(l.log.path + ReplacementSuffix)
	l.must(err)
	defer other.Close()
	l.must(other.ExcludeWriters())
	if _, err = next.Install(); err == nil {
		t.Fatal("two processes could write the log")
	}
	l.wantFile(l.good)
}

func TestLogNoticesAnotherFileAtItsPath(t *testing.T) {
	l := newCheckedLog(t)
	l.must(errors.Join(os.Rename(l.log.path, l.log.path+".old"), os.WriteFile(l.log.path, l.good, 0o600)))
	if named, err := l.log.AtPath(t.Context()); named || err != nil {
		t.Errorf("got %t, %v", named, err)
	}
}
