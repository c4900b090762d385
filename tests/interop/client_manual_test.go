//go:build interop

package interop_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

// TestManualShowsWhichClientZopeUses runs the check of docs/guide/client.md with and without the activating line.
func TestManualShowsWhichClientZopeUses(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	dir := t.TempDir()
	server := serve(ctx, t, "-data", t.TempDir(), "-listen", freeAddress(t), "-admin", freeAddress(t))
	for _, name := range []string{"etc", "var"} {
		if err := os.Mkdir(filepath.Join(dir, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	check := manual.Find(t, "guide/client.md", "zconsole run")
	runWith := func(conf string) (string, error) {
		conf = strings.NewReplacer("127.0.0.1:8100", server.zeo, "/var/lib/app", dir).Replace(conf) + "instancehome " + dir + "\n"
		if err := os.WriteFile(filepath.Join(dir, "etc/zope.conf"), []byte(conf), 0o600); err != nil {
			t.Fatal(err)
		}
		cmd := command(ctx, "sh", "-c", check.Text)
		cmd.Dir, cmd.Env = dir, append(withPythonClient(t), "PATH="+filepath.Dir(tool(t, "RAIDSTORAGE_ZOPE", "zconsole"))+":"+os.Getenv("PATH"))
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	conf := manual.Find(t, "guide/client.md", "<zodb_db main>").Text
	out, err := runWith(conf)
	if err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	check.Check(out)
	if out, err := runWith(strings.Replace(conf, "%import zeoraid.activate", "", 1)); err == nil || !strings.Contains(out, "AttributeError") {
		t.Errorf("with ZEO's client: %v:\n%s", err, out)
	}
	server.stop(ctx, t)
}
