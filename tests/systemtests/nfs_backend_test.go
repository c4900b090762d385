//go:build interop && linux

package systemtests

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const (
	exportedDir = "/srv/zodb" // on the file server
	mountedDir  = "/var/lib/zeoraid/first"
	localDir    = "/var/lib/zeoraid/second"
	archiveDir  = "/var/lib/zeoraid/archive"

	nfsBackendConfig = `<zeo>
  address 127.0.0.1:8100
</zeo>
<admin>
  address /run/zeoraid/control
</admin>
<raidstorage main>
  state-dir /var/lib/zeoraid/state
  <filestorage first>
    path ` + mountedDir + `/Data.fs
    blob-dir ` + mountedDir + `/blobs
  </filestorage>
  <filestorage second>
    path ` + localDir + `/Data.fs
    blob-dir ` + localDir + `/blobs
  </filestorage>
  <backup local>
    url ` + archiveDir + `
  </backup>
</raidstorage>
`
)

// nfsMirror is a server whose first backend is on NFS, and the current revisions of its documents.
type nfsMirror struct {
	*guest
	documents []Document
}

// TestBackendOnNFSSurvivesCrashPackRepairAndRestore is one sequence, because a boot takes minutes.
func TestBackendOnNFSSurvivesCrashPackRepairAndRestore(t *testing.T) {
	filesDisk := filepath.Join(t.TempDir(), "files")
	testutil.Shell(t, "/sbin/mke2fs -q -t ext4 "+quote(filesDisk)+" 2G")
	m := &nfsMirror{guest: newGuest(t, "one", "10.0.0.1", filesDisk)}
	m.boot(nfsUp)
	m.installPackage()
	m.startServer()
	m.add("small", 1000)
	m.add("large", 1<<20)
	m.checkBackends()

	m.crashAfterVote()
	m.packWhileOldBlobIsOpen()
	m.repairDecay()
	m.fillFileServer()
	m.restoreEarlierState()
	m.restoreLostFiles()
}

// asServer returns a script that runs the given one as the server's user. The export denies access to root.
func asServer(script string) string {
	return "cd / && runuser -u zeoraid -- sh -c " + quote(script)
}

// zeoraid returns a script that runs a command for the server.
func zeoraid(arguments string) string { return "zeoraid " + arguments + " -config " + configFile }

func (m *nfsMirror) startServer() {
	m.run(onFiles(fmt.Sprintf("install -d -o 850 -g 850 -m 750 %[1]s && echo >>/etc/exports '%[1]s 10.0.0.1(rw,sync)' && exportfs -ra", exportedDir)))
	m.run(fmt.Sprintf("install -d -o zeoraid %[1]s %[2]s && mount -t nfs 10.0.0.5:%[3]s %[1]s", mountedDir, localDir, exportedDir))
	m.run(asServer("zeoraid backup init " + archiveDir))
	m.write(configFile, nfsBackendConfig)
	m.run("systemctl start zeoraid")
	m.awaitOptimal()
}

func (m *nfsMirror) awaitOptimal() {
	m.t.Helper()
	m.await(zeoraid("status") + " >status; cat status; grep '2 of 2 backends in sync' status")
}

func (m *nfsMirror) add(name string, size int64) Document {
	m.t.Helper()
	var stored Document
	m.must("Commit", Document{Mirror: "main", Name: name, Size: size}, &stored)
	m.documents = append(m.documents, stored)
	return stored
}

// edit gives the first document new contents.
func (m *nfsMirror) edit(name string) {
	m.t.Helper()
	d := m.documents[0]
	d.Name = name
	m.must("Commit", d, &m.documents[0])
}

// checkBackends checks that both backends have the documents. With a single one in sync, verify fails.
func (m *nfsMirror) checkBackends() {
	m.t.Helper()
	m.run(zeoraid("verify -blobs -keep-all"))
	m.checkDocuments(m.documents)
}

func (m *nfsMirror) crashAfterVote() {
	unfinished := m.documents[0]
	unfinished.Name = "never finished"
	const crash = "systemctl kill --signal KILL --kill-who main zeoraid && while systemctl is-active zeoraid; do sleep 1; done"
	m.must("Interrupt", Interruption{Document: unfinished, Script: crash}, new(string))
	m.awaitOptimal() // systemd restarts the server
	m.add("after the crash", 1000)
	m.checkBackends()
}

// NFS keeps an open file under a hidden name, so the second pack cannot remove the directory of the first.
func (m *nfsMirror) packWhileOldBlobIsOpen() {
	pack := zeoraid("pack -yes -no-gc") // no root object refers to the documents
	m.edit("before the first pack")
	superseded := fmt.Sprintf("*%x.blob", uint64(m.documents[0].TID))
	m.run(pack)
	m.edit("before the second pack")
	m.run(asServer(fmt.Sprintf(`exec 3<"$(find %s/blobs.old -name '%s')" && %s`, mountedDir, superseded, pack)))

	const want = "blobs.old"
	found := m.run(onFiles(fmt.Sprintf("cd %s && find blobs blobs.old -name '%s' | cut -d / -f 1", exportedDir, superseded)))
	if strings.TrimSpace(found) != want {
		m.t.Errorf("the superseded blob is in %q, want only in %s", found, want)
	}
	m.checkBackends()
}

// repairDecay damages the file server's disk, while the NFS client has the intact data in its cache.
func (m *nfsMirror) repairDecay() {
	files := fmt.Sprintf("%[1]s/Data.fs $(find %[1]s/blobs -name '*%[2]x.blob')", exportedDir, uint64(m.documents[1].TID))
	m.run(onFiles(`for file in ` + files + `; do
		touch -r $file /run/stamp &&
		printf DAMAGED | dd of=$file bs=1 seek=100 conv=notrunc &&
		touch -r /run/stamp $file || exit
	done`))
	m.run(zeoraid("verify -blobs -repair"))
	m.run(onFiles("test $(grep --files-without-match DAMAGED " + files + " | wc -l) = 2"))
	m.checkBackends()
}

func (m *nfsMirror) fillFileServer() {
	m.run(onFiles("! fallocate --length 3G /srv/filler"))
	m.add("while the file server is full", 1<<20)
	m.await(zeoraid("status") + " >status; cat status; grep '1 of 2 backends in sync' status")
	m.run(onFiles("rm /srv/filler"))
	m.run(zeoraid("recover -wait first"))
	m.checkBackends()
}

func (m *nfsMirror) restoreEarlierState() {
	last := m.add("before the mistake", 1000)
	right := m.documents[0]
	m.edit("the mistake")
	m.run(zeoraid(fmt.Sprintf("restore -yes -at %016x", uint64(last.TID))))
	m.documents[0] = right
	m.awaitOptimal()
	m.checkBackends()
}

func (m *nfsMirror) restoreLostFiles() {
	last := m.add("before the loss", 1000)
	m.await(fmt.Sprintf("zeoraid log %s | grep %016x", archiveDir, uint64(last.TID)))
	m.run("systemctl stop zeoraid")
	m.run(asServer(fmt.Sprintf("rm -r %[1]s/Data.fs %[1]s/blobs/0x00 %[2]s/Data.fs %[2]s/blobs/0x00", mountedDir, localDir)))
	if out := m.run(zeoraid("restore -yes -from local")); !strings.Contains(out, "into "+mountedDir) {
		m.t.Fatalf("the restore does not use the backend on NFS:\n%s", out)
	}
	m.run("systemctl start zeoraid")
	m.awaitOptimal()
	m.add("after the restore", 1000)
	m.checkBackends()
	if left := m.run(onFiles("find " + exportedDir + " -name '*staged' -o -name '*.installing'")); left != "" {
		m.t.Errorf("the restore has left:\n%s", left)
	}
}
