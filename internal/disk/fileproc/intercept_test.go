package fileproc

import (
	"io"
	"os"
	"sync"
	"syscall"
	"testing"
)

// Intercepted returns a Process that is served by a goroutine. That passes the name and the path of some calls to
// before, one at a time, and fails a call with the result unless that is 0.
func Intercepted(t *testing.T, before func(call, path string) syscall.Errno) *Process {
	names := map[operation]string{opSync: "sync", opSyncDir: "sync", opLink: "link", opReadDir: "list", opStatSome: "stat",
		opRead: "read", opReadDirect: "read", opLstat: "lstat", opSetAccess: "set access", opClose: "close"}
	requests, toServer := io.Pipe()
	replies, toClient := io.Pipe()
	c := &child{stream: newStream(replies, toServer), pending: make(map[uint64]pendingCall)}
	s := &server{stream: newStream(requests, toClient)}
	var running sync.WaitGroup
	running.Go(func() {
		for c.receive() == nil {
		}
		c.failPending()
	})
	running.Go(func() {
		defer toClient.Close()
		for q := (request{}); s.decoder.Decode(&q) == nil; q = (request{}) {
			q.data = make([]byte, q.Size)
			_, _ = io.ReadFull(s.in, q.payload()) // the next Decode repeats an error
			path := q.Path
			if f, ok := s.files.Load(q.Handle); ok {
				path = f.(*os.File).Name()
			}
			if name := names[q.Op]; name != "" {
				if errno := before(name, path); errno != 0 {
					s.send(reply{ID: q.ID, Failure: &callError{errno.Error(), errno}}, nil)
					continue
				}
			}
			s.answer(q)
		}
	})
	t.Cleanup(func() {
		toServer.Close()
		running.Wait()
	})
	p := New(func(err error) { t.Error(err) })
	p.current.Store(c)
	return p
}
