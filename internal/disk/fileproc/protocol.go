package fileproc

// Both processes run the same executable, so the protocol has no versions.

import (
	"bufio"
	"encoding/gob"
	"io"
	"io/fs"
	"os"
	"sync"
	"syscall"
)

type operation int

const (
	opPing operation = iota
	opStat
	opStatSome
	opLstat
	opReadDir
	opReadlink
	opMkdir
	opMkdirAll
	opSyncDir
	opSetAccess
	opLink
	opRename
	opRemove
	opOpen
	opCreateTemp
	opRead
	opWrite
	opFstat
	opSync
	opClose
	opRun
	opReadDirect
)

// request is a call. As in a reply, only the exported fields are encoded.
type request struct {
	ID          uint64
	Op          operation
	Path, Other string
	Names       []string
	Flag        int
	Perm        fs.FileMode
	Owner       Owner
	Handle      uint64 // the ID of the request that has opened file
	Size        int    // of data
	Offset      int64  // of opReadDirect

	data []byte // to write, or to read into
	file *os.File
	task Task // for opRun, whose input is Other
}

// payload returns the bytes that follow q in the stream.
func (q request) payload() []byte {
	if q.Op == opWrite {
		return q.data
	}
	return nil
}

type reply struct {
	ID      uint64
	Path    string
	Names   []string
	Output  string // of a Task
	Infos   []Info
	Size    int // bytes read or written
	EOF     bool
	Failure *callError // encodes err

	err  error
	file *os.File // that the call has opened
}

// payload returns the bytes that follow r, the reply to q, in the stream.
func (r reply) payload(q request) []byte {
	if q.Op == opRead || q.Op == opReadDirect {
		return q.data[:r.Size]
	}
	return nil
}

func (r reply) info() (Info, error) {
	if r.err != nil {
		return Info{}, r.err
	}
	return r.Infos[0], nil
}

// callError is an error of the file process. It matches the same error numbers as the original.
type callError struct {
	Text  string
	Errno syscall.Errno
}

func (e *callError) Error() string { return e.Text }
func (e *callError) Unwrap() error { return e.Errno }

// stream is one end of the pipes between the processes. Only one goroutine may receive.
type stream struct {
	in      *bufio.Reader
	decoder *gob.Decoder

	sending sync.Mutex // guards the fields below
	pipe    io.Closer
	out     *bufio.Writer
	encoder *gob.Encoder
}

func newStream(r io.Reader, w io.WriteCloser) *stream {
	in, out := bufio.NewReader(r), bufio.NewWriter(w)
	return &stream{in: in, decoder: gob.NewDecoder(in), pipe: w, out: out, encoder: gob.NewEncoder(out)}
}

// send closes the pipe if it fails. The file process then exits, and the pending calls fail.
func (s *stream) send(message any, payload []byte) {
	s.sending.Lock()
	defer s.sending.Unlock()
	if s.encoder.Encode(message) == nil {
		_, _ = s.out.Write(payload) // Flush repeats its error
		if s.out.Flush() == nil {
			return
		}
	}
	_ = s.pipe.Close()
}
