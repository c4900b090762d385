package zeoserver_test

import (
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// openFiles opens n files, and returns a function that closes them.
func openFiles(t *testing.T, n int) (closeAll func()) {
	t.Helper()
	var files []*os.File
	closeAll = func() {
		for _, f := range files {
			f.Close()
		}
	}
	for i := range n {
		f, err := os.Open(os.DevNull)
		if err != nil {
			closeAll()
			t.Fatalf("file %d of %d: %v", i+1, n, err)
		}
		files = append(files, f)
	}
	return closeAll
}

// TestClientsLeaveFileDescriptorsForTheStorage lowers the limit of the whole process, so it is
// not parallel.
func TestClientsLeaveFileDescriptorsForTheStorage(t *testing.T) {
	const limit = 256
	srv := serve(t, zeoserver.Config{})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	// The clients' own sockets get numbers above the limit, and wait in the listen queue.
	free := openFiles(t, limit)
	var early []*client
	for range 40 {
		early = append(early, srv.connect(t))
	}
	var flood []net.Conn
	for range limit {
		nc, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		flood = append(flood, nc)
	}
	free()
	var before syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: limit, Max: before.Max}); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before)
	served := make(chan error, 1)
	go func() { served <- srv.Serve(l) }()
	defer func() {
		l.Close()
		<-served
	}()

	const cause = "limit of 256 open files"
	for _, nc := range flood { // the first are served, and the next one gets the reason
		if _, e := shakeHands(t, nc, zeowire.Pickle).call("register", text("1"), zeowire.Bool(false)); e != nil {
			if !strings.Contains(e.Error(), cause) {
				t.Errorf("a refused client got %v", e)
			}
			break
		}
	}
	srv.logged(t, cause)
	openFiles(t, 40)()

	// Unfinished uploads keep files open.
	early[0].commit(write{1, 0, "still served"})
	var refused *zeowire.Exception
	for _, c := range early {
		c.must("storeBlobStart")
		_, refused = c.call("storeBlobChunk", zeowire.Bytes(spooledBlob("blob")))
	}
	if refused == nil || !strings.Contains(refused.Error(), cause) {
		t.Errorf("the last upload got %v", refused)
	}
	if e := early[0].fails(zeowire.ClassStorage, "sendBlob", oid(1), tid(1)); !strings.Contains(e.Error(), cause) {
		t.Errorf("a download got %v", e)
	}
	openFiles(t, 24)()
}
