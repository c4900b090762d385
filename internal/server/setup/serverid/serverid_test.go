package serverid

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestFileIsDistinguishedFromThatOfAnotherSite(t *testing.T) {
	root := t.TempDir()
	for _, path := range []string{"live/a", "live/b", "live/state/lock", "copy/a", "copy/state/lock", "run/a", "run/state/lock"} {
		path = filepath.Join(root, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(os.Symlink("live", root+"/link"), os.Link(root+"/live/b", root+"/copy/b")); err != nil {
		t.Fatal(err)
	}
	lock, err := os.Open(root + "/run/state/lock")
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	// The words are the file, the state directory and the backends.
	site := func(text string, changes ...func(*Identity)) Identity {
		words := strings.Fields(strings.ReplaceAll(" "+text, " /", " "+root+"/"))
		id := Identity{File: words[0], Machine: Machine{Name: "here", Boot: "1"}, Storages: []Storage{{StateDir: words[1], Files: words[2:]}}}
		for _, change := range changes {
			change(&id)
		}
		return id
	}
	remote := func(id *Identity) { id.Machine.Name = "there" }
	variable := func(id *Identity) { id.Variable = true }
	common := func(id *Identity) { id.Add(Storage{Servers: []string{"common:1"}}) }
	hosts := func(all ...string) func(*Identity) { return func(id *Identity) { id.Hosts = all } }
	incomplete := func(id *Identity) { id.Incomplete = true }
	otherKernel := func(id *Identity) { id.Machine.Boot = "2" }
	// mounts gives a server the directory dir in place of its own, and a start that is later by delay.
	mounts := func(dir string, delay int64) func(*Identity) {
		return func(id *Identity) {
			state := stampOf(root + dir + "/state")
			state.Started += delay
			id.Stamps = map[string]Stamp{filepath.Dir(id.File): stampOf(root + dir), id.Storages[0].StateDir: state}
		}
	}
	const running = "/run/conf /run/state /run/a"
	const live, staging, away = "/live/conf /live/state /live/a /live/b", "/copy/conf /copy/state /copy/a /copy/b", "/x/conf /x/state /x/a"
	if old := site("/run/conf /run/state /gone/a"); site(running).Replaces(old, root+"/run/state") {
		t.Error("a running server loses its state directory")
	}
	for name, c := range map[string]struct {
		file, server Identity
		dir          string
		accepted     bool
	}{
		"copy":                        {site(staging), site(live), "", false},
		"copy, same state directory":  {site("/live/other /live/state /copy/a /copy/b"), site(live), "", false},
		"copy, one path forgotten":    {site("/copy/conf /copy/state /copy/a /live/b"), site(live), "", false},
		"copy, one common database":   {site(staging, common), site(live, common), "", false},
		"copy, relative":              {site("/copy/conf state a b"), site(live), "live", false},
		"no copy yet, relative":       {site("/new/conf state a b"), site(live), "live", false},
		"cloned machine":              {site(live), site(live, remote), "", false},
		"cloned cluster":              {site(live, hosts("c:1")), site(live, remote, hosts("a:1")), "", false},
		"one file, other environment": {site("/live/conf /copy/state /copy/a", variable), site(live), "", false},
		"one file, other directory":   {site("/live/conf state a b"), site(live), "copy", false},
		"unknown backends":            {site("/live/other /live/state", incomplete), site(live), "", false},
		"one unknown backend":         {site("/live/other /live/state /live/a", incomplete), site(live), "", false},
		"running clone":               {site(running), site(running, otherKernel, mounts("/run", 1)), "", false},
		"twin container":              {site(running), site(running, mounts("/live", 0)), "", false},
		"snapshot of a running site":  {site(live), site(live, otherKernel, mounts("/live", 0)), "", false},
		"copy of a container's site":  {site("/copy/conf state a"), site(away, remote, mounts("/run", 0)), "", false},

		"container":             {site("/run/conf state a"), site(away, remote, mounts("/run", 0)), "", true},
		"container, same name":  {site("/run/conf state a"), site(away, mounts("/run", 0)), "", true},
		"container, variables":  {site("/run/conf state", incomplete), site(away, remote, mounts("/run", 0)), "", true},
		"network file system":   {site(running), site(running, otherKernel, mounts("/run", 0)), "", true},
		"unreadable secrets":    {site("/home/conf /home/state /live/a /live/b", incomplete), site(live), "", true},
		"edited":                {site("/link/conf /new/state /new/a"), site(live), "", true},
		"edited, variables":     {site("/live/conf /live/state /new/a", variable), site(live), "", true},
		"draft":                 {site("/live/draft /live/state /live/a /new/b"), site(live), "", true},
		"file elsewhere":        {site("/home/conf /home/state /link/a /link/b"), site(live), "", true},
		"relative":              {site("/live/conf state a b"), site(live), "", true},
		"workstation":           {site(away), site(away, remote), "", true},
		"other host":            {site("/copy/conf /copy/state /live/a /new/b", hosts("a:1", "c:1")), site(live, remote, hosts("a:1", "b:1")), "", true},
		"older, without leader": {site(live), Identity{}, "", true},
	} {
		t.Chdir(filepath.Join(root, c.dir))
		if err := c.file.Check(t.Context(), c.server); (err == nil) != c.accepted {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
