package fileproc

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
)

const (
	// maxRead limits one read.
	maxRead = 256 << 10
	// maxStats and maxStatTime limit [Process.StatSome], so that a timeout measures a stall and not a count.
	maxStats, maxStatTime = 128, 50 * time.Millisecond
)

// Serve is the file process. It returns when the server has exited. The program must then exit, which ends the
// calls that are still running. task answers [Process.Run].
func Serve(task Task) {
	// These signals reach every process of a terminal or service, but the server still needs its final upload.
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	enlargePipes()
	s := &server{stream: newStream(os.Stdin, os.Stdout)}
	buffers := sync.Pool{New: func() any { return new([]byte) }}
	for {
		q := request{task: task}
		if s.decoder.Decode(&q) != nil {
			return
		}
		buf := buffers.Get().(*[]byte)
		*buf = slices.Grow(*buf, q.Size)
		q.data = (*buf)[:q.Size]
		if _, err := io.ReadFull(s.in, q.payload()); err != nil {
			return
		}
		go func() { // a disk that hangs must not delay the calls to another
			defer buffers.Put(buf)
			s.answer(q)
		}()
	}
}

type server struct {
	*stream
	files sync.Map // of *os.File, by handle
}

func (s *server) answer(q request) {
	if f, ok := s.files.Load(q.Handle); ok { // the methods of a nil file return an error
		q.file = f.(*os.File)
	}
	r := q.execute()
	r.ID = q.ID
	if r.file != nil {
		s.files.Store(q.ID, r.file)
	}
	if q.Op == opClose {
		s.files.Delete(q.Handle)
	}
	if r.err != nil {
		errno, _ := errors.AsType[syscall.Errno](r.err)
		r.Failure = &callError{r.err.Error(), errno}
	}
	s.send(r, r.payload(q))
}

// execute makes the call in this process.
func (q request) execute() (r reply) {
	switch q.Op {
	case opStat:
		r.Infos, r.err = describe(os.Stat(q.Path))
	case opStatSome:
		r.Infos, r.err = statSome(q.Path, q.Names)
	case opLstat:
		r.Infos, r.err = describe(os.Lstat(q.Path))
	case opReadDir:
		r.Names, r.err = readDir(q.Path)
	case opReadlink:
		r.Path, r.err = os.Readlink(q.Path)
	case opMkdir:
		r.err = os.Mkdir(q.Path, q.Perm)
	case opMkdirAll:
		r.err = os.MkdirAll(q.Path, q.Perm)
	case opSyncDir:
		r.err = osfile.IgnoreUnsupportedSync(portablefs.SyncDir(q.Path))
	case opSetAccess:
		r.err = setAccess(q.Path, q.Owner, q.Perm)
	case opLink:
		r.err = os.Link(q.Path, q.Other)
	case opRename:
		r.err = os.Rename(q.Path, q.Other)
	case opRemove:
		r.err = os.Remove(q.Path)
	case opOpen:
		r.file, r.err = portablefs.OpenFile(q.Path, q.Flag, q.Perm)
	case opCreateTemp:
		r.file, r.err = os.CreateTemp(q.Path, q.Other)
	case opRead:
		r.Size, r.err = q.file.Read(q.data)
		r.EOF = r.err == io.EOF
	case opReadDirect:
		r.Size, r.err = readDirect(q.file, q.data, q.Offset)
		r.EOF = r.err == io.EOF
	case opWrite:
		r.Size, r.err = q.file.Write(q.data)
	case opFstat:
		r.Infos, r.err = describe(q.file.Stat())
	case opSync:
		r.err = q.file.Sync()
	case opRun:
		r.Output, r.err = q.task(q.Other)
	case opClose:
		r.err = q.file.Close()
	}
	if r.file != nil {
		r.Path = r.file.Name()
	}
	return r
}

func readDirect(f *os.File, b []byte, off int64) (int, error) {
	d := osfile.NewDirect(f)
	defer d.Close()
	return d.ReadAt(b, off)
}

func describe(info fs.FileInfo, err error) ([]Info, error) {
	if err != nil {
		return nil, err
	}
	return []Info{{info.Size(), info.Mode(), info.ModTime(), ownerOf(info)}}, nil
}

func statSome(dir string, names []string) ([]Info, error) {
	began := time.Now()
	all, err := describe(os.Stat(filepath.Join(dir, names[0])))
	if err != nil {
		return nil, err
	}
	for len(all) < len(names) && time.Since(began) < maxStatTime {
		next, err := describe(os.Stat(filepath.Join(dir, names[len(all)])))
		if err != nil {
			break // the next call reports it
		}
		all = append(all, next...)
	}
	return all, nil
}

func readDir(dir string) (names []string, _ error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names, err
}
