package main

import (
	"context"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// commitWithMarker sets the marker of a file in place, as zodbupdate does, and adds an object.
func commitWithMarker(t *testing.T, path, marker string, oid storage.OID) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	testutil.Must(t, err)
	_, err = f.WriteString(marker)
	testutil.Must(t, err)
	testutil.Must(t, f.Close())
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	testutil.Must(t, err)
	defer s.Close()
	txn, err := s.Begin(t.Context(), storage.Meta{Python2: marker == "FS21", Description: []byte(marker)})
	testutil.Must(t, err)
	testutil.Must(t, txn.Store(t.Context(), oid, 0, []byte("cm\nC\n.N.")))
	_, err = txn.Vote(t.Context())
	testutil.Must(t, err)
	_, err = txn.Finish(t.Context())
	testutil.Must(t, err)
}

func TestPython2ReplicaGetsOnlyPython2Transactions(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	file, conf := dir+"/a.fs", dir+"/zeo.conf"
	replica, _ := startServer(t, serveArgs(dir+"/replica")...)
	for oid := range storage.OID(2) {
		commitWithMarker(t, file, "FS21", oid)
		runExpecting(t, exitClean, "1 transaction", "copy", file, replica.zeo)
	}
	writeText(t, conf, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<admin>\naddress "+dir+"/control\n</admin>\n<raidstorage>\n"+
		"<filestorage a>\npath "+file+"\n</filestorage>\n<zeoclient b>\nserver "+replica.zeo+"\n</zeoclient>\n</raidstorage>\n")
	mirror, end := startServer(t, "serve", "-config", conf)
	runExpecting(t, exitClean, "", "bench", mirror.zeo, "-objects", "5", "-time", "10ms", "-rounds", "1", "-clients", "1")
	runExpecting(t, exitClean, "optimal", "status", "-config", conf)
	runExpecting(t, exitClean, "", "verify", "-config", conf)
	if log := replica.log.String() + mirror.log.String(); strings.Contains(log, "ERROR") || strings.Contains(log, "refused") {
		t.Errorf("our own clients have raised an alarm:\n%s", log)
	}
	if _, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{mirror.zeo}}); err == nil {
		t.Fatal("a Python 3 client was admitted")
	}
	awaitCondition(t, "the refusal in the log", func() bool { return strings.Contains(mirror.log.String(), `ERROR msg="client refused"`) })
	end()
	mirror.exitStatus(t)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out, exit := new(testutil.Buffer), make(chan int, 1)
	go func() { exit <- run(ctx, []string{"copy", "-follow", file, replica.zeo}, out, io.Discard) }()
	awaitCondition(t, "the follower to catch up", func() bool { return out.String() != "" })
	commitWithMarker(t, file, "FS30", 1<<20)
	awaitCondition(t, "the follower to refuse", func() bool { return len(exit) > 0 })
	runExpecting(t, exitUnknown, "is a Python 2 database", "copy", file, replica.zeo)
	startServer(t, "serve", "-config", conf)
	awaitCondition(t, "the mirror to refuse the backend", func() bool {
		_, out, _ := runCommand(t, "details", "-json", "-config", conf)
		return strings.Contains(out, "holds a Python 2 database")
	})
	if log := runExpecting(t, exitClean, "", "log", replica.zeo); strings.Contains(log, "FS30") {
		t.Errorf("the replica has a Python 3 transaction:\n%s", log)
	}
}
