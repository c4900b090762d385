//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

// folderRunbook runs the code blocks of "Get a folder back" in docs/guide/restore.md, and of "Undelete" in its reference.
type folderRunbook struct {
	*testing.T
	dir, path string // the working directory, and PATH
	wheel     string // the source of the Python package
	server    string
	folder    string // the last deletion
	tid, oid  string
}

// local returns the command of a step with this site's values.
func (r *folderRunbook) local(step *manual.Step) string {
	return strings.NewReplacer("127.0.0.1:8100", r.server, "/mnt/backup/site", "backup", "/etc/zeoraid/", "", "040c5ea0b1d2e3f4", r.tid, "0000000000001a2b", r.oid,
		"/Plone/news", "/site/"+r.folder).Replace(strings.TrimSpace(step.Text))
}

// run runs a command line, which must exit with status and print pattern. It returns the output.
func (r *folderRunbook) run(line string, status int, pattern string) string {
	r.Helper()
	out, errs, got := output(r.T, r.dir, "env", "PATH="+r.path, "PYTHONPATH="+r.wheel, "PYTHONDONTWRITEBYTECODE=1", "TZ=UTC", "sh", "-c", line)
	r.Logf("$ %s\n%s%s", line, out, errs)
	if got != status || !regexp.MustCompile(pattern).MatchString(out+errs) {
		r.Fatalf("exit status %d, want %d and %q", got, status, pattern)
	}
	return out + errs
}

// follow runs a step that must succeed, and print pattern as well as the shown output.
func (r *folderRunbook) follow(step *manual.Step, pattern string) string {
	r.Helper()
	out := r.run(r.local(step), 0, pattern)
	step.Check(out)
	return out
}

// find looks up the last deletion, which removed folder.
func (r *folderRunbook) find(folder string) {
	r.Helper()
	r.folder = folder
	last := func(pattern, output string) string {
		found := regexp.MustCompile(pattern).FindAllStringSubmatch(output, -1)
		return found[len(found)-1][1]
	}
	const tid, oid = `(?m)^([0-9a-f]{16}) `, `unlinked (\w+) OFS.Folder.Folder`
	r.tid = last(tid, r.run("zeoraid log "+r.server+" -grep manage_delObjects", 0, tid))
	r.oid = last(oid, r.run("zeoraid log "+r.server+" -unlinked "+r.tid, 0, oid))
}

// startEditor starts testdata/folders.py in Zope, and returns a function that gives it commands.
func (r *folderRunbook) startEditor(ctx context.Context) func(commands ...string) {
	script, err := filepath.Abs("testdata/folders.py")
	if err != nil {
		r.Fatal(err)
	}
	conf := strings.Replace(fmt.Sprintf(zopeConf, r.dir, r.server), "name main", "name main\nblob-dir %s", 1)
	for name, text := range map[string]string{
		"zope.conf":   fmt.Sprintf(conf, filepath.Join(r.dir, "blobs")),
		"editor.conf": fmt.Sprintf(conf, filepath.Join(r.dir, "editor-blobs")),
		"script.py":   manual.Find(r.T, "reference/recovery.md", "import undelete").Text,
		// As pip writes it.
		"bin/zeoraid-undelete": "#!/usr/bin/env python\nimport sys\nfrom zeoraid.undelete import main\nif __name__ == '__main__':\n    sys.exit(main())\n",
	} {
		if err := os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o700); err != nil {
			r.Fatal(err)
		}
	}
	editor := start(r.T, command(ctx, tool(r.T, "RAIDSTORAGE_ZOPE", "zconsole"), "run", filepath.Join(r.dir, "editor.conf"), script))
	replies := bufio.NewScanner(editor.stdout)
	return func(commands ...string) {
		r.Helper()
		for _, c := range commands {
			fmt.Fprintln(editor.stdin, c)
			if replies.Scan(); replies.Text() != "done" {
				r.Fatalf("%s failed: %s", c, editor.output())
			}
		}
	}
}

func TestRunbookRestoresADeletedFolder(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
	defer cancel()
	dir := t.TempDir()
	for _, name := range []string{"var", "backup", "bin"} {
		if err := os.Mkdir(filepath.Join(dir, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	raid := serve(ctx, t, "-data", filepath.Join(dir, "data"), "-listen", "127.0.0.1:0", "-admin", "127.0.0.1:0")
	wheel, err := filepath.Abs("../../python")
	if err != nil {
		t.Fatal(err)
	}
	r := &folderRunbook{T: t, dir: dir, server: raid.zeo, wheel: wheel,
		path: filepath.Join(dir, "bin") + ":" + filepath.Dir(raid.program) + ":" + filepath.Dir(interpreter(t, "RAIDSTORAGE_ZOPE")) + ":" + os.Getenv("PATH")}
	r.run("zeoraid backup init backup -key-file backup.key", 0, "")
	export := manual.Find(t, "reference/recovery.md", "zeoraid export")
	undelete := manual.Find(t, "reference/recovery.md", "-oid 0000000000001a2b -yes")
	fromArchive := manual.Find(t, "reference/recovery.md", "-dest 127").WithoutOutput()
	edit := r.startEditor(ctx)
	pack := func() { raid.expect(ctx, t, 0, "", "pack") }

	t.Log("before a pack")
	edit("create news parents", "create events parents", "create plain", "delete news", "create later")
	r.find("news")
	r.run(r.local(export), 3, "zeoraid undelete")
	r.follow(manual.Find(t, "guide/restore.md", "1. List the deletions > zeoraid-undelete"), r.tid+" .* 3 items  /site/news")
	r.follow(manual.Find(t, "guide/restore.md", "2. Preview the return > zeoraid-undelete"), "3 items would return to /site/news")
	r.follow(manual.Find(t, "reference/recovery.md", "zconsole").WithoutOutput(), "3 items would return to /site/news")
	r.follow(manual.Find(t, "guide/restore.md", "/Plone/news -yes"), "3 items returned to /site/news")
	edit("check news events plain later", "ordered news events plain later")

	t.Log("without Zope")
	edit("delete news")
	r.find("news")
	r.follow(manual.Find(t, "reference/recovery.md", "undelete 127.0.0.1:8100 -oid"), "(?s)with 1 blob.*still in use.*dry run")
	r.follow(undelete, "zeoraid-undelete -config zope.conf -oid "+r.oid)
	r.run("zconsole run zope.conf script.py "+r.oid, 0, `\[\]`)
	edit("check news events plain later")
	r.run(r.local(undelete), 3, "still reachable")

	t.Log("export and import")
	edit("delete plain")
	r.find("plain")
	r.follow(manual.Find(t, "reference/recovery.md", "-json"), `"tid": "`+r.tid+`", "oid": "`+r.oid)
	r.follow(export, "with 1 blob")
	edit("load "+filepath.Join(dir, "folder.zexp"), "check news events plain later")

	t.Log("from the archive after a pack")
	edit("delete events", "create latest", "check news plain later latest")
	r.find("events")
	r.run("zeoraid copy "+r.server+" backup -key-file backup.key", 0, "")
	pack()
	r.run(r.local(undelete), 3, "use an archive")
	r.follow(fromArchive, "with 1 blob")
	pack() // too early: it removes the folder again
	r.follow(fromArchive, "with 1 blob")
	preview := manual.Find(t, "guide/restore.md", "-source").WithoutOutput()
	r.follow(preview, "3 items would return to /site/events")
	r.run(r.local(preview)+" -yes", 0, "3 items returned to /site/events")
	pack()
	edit("check news events plain later latest")

	raid.expect(ctx, t, 0, "", "verify")
	raid.stop(ctx, t)
	file := filepath.Join(dir, "data", "1", "Data.fs")
	fstest(t, file)
	if out := must(t, dir, interpreter(t, "RAIDSTORAGE_ZOPE"), "-c", "from ZODB.scripts.fsrefs import main; main()", file); out != "" {
		t.Errorf("fsrefs: %s", out)
	}
}
