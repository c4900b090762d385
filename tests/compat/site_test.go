//go:build long || interop

package compat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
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
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			s := newServer(t)
			must(t, os.CopyFS(s.dir, os.DirFS(fixture)))
			s.configure(singleFileMirror("main"))
			s.start()
			warns := func() bool { return strings.Contains(s.request("GET /status", ""), `"referrer-missing"`) }
			eventually(t, "the warning", warns)
			s.request("POST /mirrors/main/forget", `{"storage": "files"}`)
			runIn(t, s.dir, 0, "forget", "-config", ownConf, "-mirror", "main", "-yes", "catalog")
			runIn(t, s.dir, 3, "forget", "-config", ownConf, "-mirror", "main", "-yes", "catalog")
			eventually(t, "the end of the warning", func() bool { return !warns() })
		})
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
	s.stop()
	for _, pattern := range []string{"files*", "catalog*", "zeo.conf"} {
		paths, err := filepath.Glob(filepath.Join(s.dir, pattern))
		must(t, err)
		for _, path := range paths {
			must(t, os.RemoveAll(path))
		}
	}
	must(t, os.RemoveAll(to))
	must(t, os.CopyFS(to, os.DirFS(s.dir)))
}

// singleFileMirror returns the section of a mirror with one backend in the server's directory.
func singleFileMirror(name string) []string {
	return []string{"<raidstorage " + name + ">", "state-dir " + ownDir + "/" + name + "-state", "free-space-warning off",
		"<filestorage a>", "path " + ownDir + "/" + name + ".fs", "</filestorage>", "</raidstorage>"}
}
