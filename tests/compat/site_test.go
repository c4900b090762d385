//go:build long || interop

package compat

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestStoredReferrers starts a release's mirror without the other databases of its site. The mirror must remember
// them, and warn that packs keep its garbage until the operator confirms their loss.
func TestStoredReferrers(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeReferrers(t, filepath.Join(dir, "referrers"))
	}
	for _, fixture := range released(t, "referrers") {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) { checkReferrers(t, fixture, "main.fs.notes") })
	}
	for _, notes := range released(t, "referrers/main.fs.notes") {
		fixture := filepath.Dir(notes)
		t.Run(filepath.Base(filepath.Dir(fixture))+" without the state directory", func(t *testing.T) {
			checkReferrers(t, fixture, "main-state")
		})
	}
}

// checkReferrers serves a copy of the fixture that lacks one of the two places where the referrers are stored.
func checkReferrers(t *testing.T, fixture, lost string) {
	s := newServer(t)
	testutil.Must(t, os.CopyFS(s.dir, os.DirFS(fixture)))
	removeAll(t, s.dir+"/"+lost)
	s.configure(singleFileMirror("main"))
	s.start()
	warns := func() bool { return strings.Contains(s.request("GET /status", ""), `"referrer-missing"`) }
	eventually(t, "the warning", warns)
	s.request("POST /mirrors/main/forget", `{"storage": "files"}`)
	runIn(t, s.dir, 0, "forget", "-config", ownConf, "-mirror", "main", "-yes", "catalog")
	runIn(t, s.dir, 3, "forget", "-config", ownConf, "-mirror", "main", "-yes", "catalog")
	eventually(t, "the end of the warning", func() bool { return !warns() })
}

// TestNotesOfALeader makes a single server of the files of a release's leader. Without etcd and the state directory,
// only Data.fs.notes has the oids that the cluster has given to its clients.
func TestNotesOfALeader(t *testing.T) {
	t.Parallel()
	if recording() != "" {
		return // TestClusterState may be writing the fixture
	}
	for _, path := range released(t, "cluster/*/Data.fs.notes") {
		dir := t.TempDir()
		testutil.Must(t, os.CopyFS(dir+"/a", os.DirFS(filepath.Dir(path))))
		// The recorded mark is within the gap that every start leaves, so it is raised.
		const reserved = 10 * limits.OIDGap
		var notes json.RawMessage
		testutil.Must(t, statefile.Read(path, &notes))
		notes = regexp.MustCompile(`"oid": ?\d+`).ReplaceAll(notes, fmt.Appendf(nil, `"oid": %d`, reserved))
		writeState(t, dir+"/a/Data.fs.notes", notes)
		testutil.Must(t, os.CopyFS(dir+"/b", os.DirFS(dir+"/a"))) // an empty one would need Force, which skips oids by itself

		m := openPair(t, dir)
		if oids, err := m.NewOIDs(t.Context(), 1); err != nil || oids[0] < reserved {
			t.Errorf("%s: new oids %v, %v", path, oids, err)
		}
		closeStored(t, m)
	}
}

// makeReferrers saves the mirror main of a site that also has the databases files and catalog.
func makeReferrers(t *testing.T, to string) {
	t.Helper()
	s, conf := newServer(t), []string{"<site intranet>", "database main main", "database files files", "database catalog catalog", "</site>"}
	names := []string{"main", "files", "catalog"}
	for _, name := range names {
		conf = append(conf, singleFileMirror(name)...)
	}
	s.configure(conf)
	s.start()
	for _, name := range names {
		storagetest.Commit(t, connectStorage(t, s.dir+"/zeo", name, ""), map[raidstorage.OID]string{0: storagetest.Pickled("root")})
	}
	s.request("POST /mirrors/main/pack", `{"days": 0}`) // it saves the list at once
	eventually(t, "the copy beside the data file", func() bool {
		notes, _ := os.ReadFile(s.dir + "/main.fs.notes") // it may not exist yet
		return strings.Contains(string(notes), `"files"`) && strings.Contains(string(notes), `"catalog"`)
	})
	s.stop()
	for _, pattern := range []string{"files*", "catalog*", "zeo.conf"} {
		removeAll(t, s.dir+"/"+pattern)
	}
	testutil.Must(t, os.RemoveAll(to))
	testutil.Must(t, os.CopyFS(to, os.DirFS(s.dir)))
}

// singleFileMirror returns the section of a mirror with one backend in the server's directory.
func singleFileMirror(name string) []string {
	return []string{"<raidstorage " + name + ">", "state-dir " + ownDir + "/" + name + "-state", "free-space-warning off",
		"<filestorage a>", "path " + ownDir + "/" + name + ".fs", "</filestorage>", "</raidstorage>"}
}
