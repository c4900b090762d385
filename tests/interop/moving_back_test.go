//go:build interop

package interop_test

import (
	"context"
	"encoding/json"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// folderChange is the output of testdata/returned.py for a commit.
type folderChange struct{ OID, Before, TID, Time string }

func (s *site) changeFolder(ctx context.Context, t *testing.T, verb string, args ...string) (c folderChange) {
	t.Helper()
	out := pythonOutput(ctx, t, "returned.py", append([]string{verb, s.address}, args...)...)
	testutil.Must(t, json.Unmarshal([]byte(out), &c))
	return c
}

// wantDestroyed checks which folders the packs of testdata/returned.py destroy.
func wantDestroyed(ctx context.Context, t *testing.T, want string, args ...string) {
	t.Helper()
	if got := strings.TrimSpace(pythonOutput(ctx, t, "returned.py", args...)); got != want {
		t.Fatalf("%q has destroyed the folders %q, want %q", args, got, want)
	}
}

// Each trial shows that ZODB would destroy the folders without the step.
func TestReturnedContentSurvivesThePacksOfTheOldServer(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	list := manual.Find(t, "guide/moving.md", "zeoraid log")
	pack := manual.Find(t, "guide/moving.md", "zeoraid pack")
	back := manual.Find(t, "guide/moving.md", "bin/zeoserver start")
	change := manual.Find(t, "guide/moving.md", "bin/zeoserver stop")
	s := newSite(ctx, t)
	inMirror := func(name, block string) string {
		t.Helper()
		return s.types(ctx, t, strings.TrimSpace(block)+" -mirror "+name)
	}
	returned := regexp.MustCompile(`(?m)^([0-9a-f]{16}) .*zeoraid (rewind|undelete)`)
	packAndReturn := func(to string) {
		t.Helper()
		block := regexp.MustCompile(`-to \w+`).ReplaceAllString(pack.Text, "-to "+to)
		pack.Check(inMirror("1", block))
		inMirror("1", block) // it is safe to paste twice
		s.end(ctx, t)
		s.follow(ctx, t, back)
	}
	pythonOutput(ctx, t, "returned.py", "create", s.root+"/var")
	s.follow(ctx, t, back)
	s.follow(ctx, t, manual.Find(t, "guide/moving.md", "zeoraid init -from"))
	s.follow(ctx, t, change)
	s.requireIdenticalBackends(ctx, t)

	t.Log("a rewind, and an undelete in Plone")
	rewound := s.changeFolder(ctx, t, "delete", "rewound")
	inMirror("1", "zeoraid rewind -config etc/zeoraid.conf -yes -to "+rewound.Before)
	undeleted := s.changeFolder(ctx, t, "delete", "undeleted")
	s.changeFolder(ctx, t, "undelete", "undeleted", undeleted.OID)
	wantDestroyed(ctx, t, "rewound undeleted", "trial", s.root+"/var", rewound.Time, undeleted.Time)
	if out := inMirror("catalog", list.Text); returned.MatchString(out) {
		t.Errorf("the catalog needs no pack, but has:\n%s", out)
	}
	out := inMirror("1", list.Text)
	list.Check(out)
	lines := returned.FindAllStringSubmatch(out, -1)
	if len(lines) != 2 {
		t.Fatalf("want a rewind and an undelete:\n%s", out)
	}
	packAndReturn(lines[1][1])
	wantDestroyed(ctx, t, "", "pack", s.address, rewound.Time, undeleted.Time)

	t.Log("an undelete without Zope")
	s.follow(ctx, t, change)
	s.requireIdenticalBackends(ctx, t)
	deleted := s.changeFolder(ctx, t, "delete", "attached")
	s.types(ctx, t, "zeoraid undelete "+s.address+" -yes -oid "+deleted.OID+" -before "+deleted.TID)
	attached := s.changeFolder(ctx, t, "attach", "attached", deleted.OID)
	wantDestroyed(ctx, t, "attached", "trial", s.root+"/var", attached.Time)
	if out := inMirror("1", list.Text); !strings.Contains(out, "zeoraid undelete "+deleted.OID) {
		t.Errorf("the undelete is not listed:\n%s", out)
	}
	packAndReturn(attached.TID)
	wantDestroyed(ctx, t, "", "pack", s.address, deleted.Time, attached.Time)
}
