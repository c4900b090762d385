package main

import (
	"context"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// threeMirrors is a server without sites. The root of each mirror was "good", and is now "bad".
type threeMirrors struct {
	t       *testing.T
	url     string
	mirrors map[string]*testMirror
	good    storage.TID // the last moment at which all roots were good
}

func newThreeMirrors(t *testing.T) *threeMirrors {
	s := &threeMirrors{t: t, mirrors: make(map[string]*testMirror)}
	served := make(map[string]*raidstorage.Mirror)
	for _, name := range []string{"catalog", "main", "shop"} {
		s.mirrors[name] = newMirror(t, 0)
		served[name] = s.mirrors[name].mirror
		s.good = storagetest.Commit(t, served[name], map[storage.OID]string{0: storagetest.Pickled("good")})
	}
	for _, m := range served {
		storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("bad")})
	}
	s.url = serveAdmin(t, served)
	return s
}

func (s *threeMirrors) expect(status int, text, command string) string {
	s.t.Helper()
	return runExpecting(s.t, status, text, strings.Fields(command+" -admin "+s.url)...)
}

// wantRoots takes the values of catalog, main and shop.
func (s *threeMirrors) wantRoots(values ...string) {
	s.t.Helper()
	for i, name := range []string{"catalog", "main", "shop"} {
		mirrorfixture.WantData(s.t, s.mirrors[name].mirror, 0, storagetest.Pickled(values[i]))
	}
}

// matching returns the names of the mirrors whose status matches, separated by spaces.
func (s *threeMirrors) matching(matches func(raidstorage.Status) bool) string {
	return strings.Join(slices.DeleteFunc([]string{"catalog", "main", "shop"}, func(name string) bool {
		return !matches(s.mirrors[name].mirror.Status())
	}), " ")
}

func isPacked(st raidstorage.Status) bool   { return st.Membership.PackHorizon != 0 }
func isDegraded(st raidstorage.Status) bool { return st.Condition != raidstorage.Optimal }

// walkCommands calls visit for each command that has flags, including subcommands.
func walkCommands(visit func(command string, help helpSpec), words ...string) {
	help := helpOf(words...)
	if help.set != nil {
		visit(strings.Join(words, " "), help)
	}
	for _, v := range help.commands {
		walkCommands(visit, append(slices.Clone(words), v.name)...)
	}
}

// A command that notices a wrong name in either position has dropped neither flag.
func TestNoCommandIgnoresOneOfTwoMirrors(t *testing.T) {
	t.Parallel()
	s, conf := newThreeMirrors(t), filepath.Join(t.TempDir(), "zeo.conf")
	mirror := "<raidstorage main>\nstate-dir " + conf + ".state\n<filestorage a>\npath " + conf + ".fs\n</filestorage>\n</raidstorage>\n"
	testutil.Must(t, os.WriteFile(conf, []byte("<zeo>\naddress 127.0.0.1:0\n</zeo>\n<admin>\naddress none\n</admin>\n"+mirror), 0o600))
	walked := 0
	walkCommands(func(command string, help helpSpec) {
		if help.set.Lookup("mirror") == nil {
			return
		}
		walked++
		between := " -admin " + s.url
		switch {
		case command == "restore", help.set.Lookup("admin") == nil:
			between = " -config " + conf
		case command == "rewind":
			between += " -to " + s.good.String()
		case help.args != "" && !strings.HasPrefix(help.args, "["):
			between += " a"
		}
		runExpecting(t, exitUnknown, "absent", strings.Fields(command+" -mirror absent"+between+" -mirror main")...)
		runExpecting(t, exitUnknown, "absent", strings.Fields(command+" -mirror main"+between+" -mirror absent")...)
	})
	if changed := s.matching(isPacked) + s.matching(isDegraded); walked < 15 || changed != "" {
		t.Errorf("%d commands have -mirror, and these mirrors have changed: %s", walked, changed)
	}
}

func TestEveryFlagThatNamesSomethingIsAListOrRefusesRepetition(t *testing.T) {
	t.Parallel()
	walkCommands(func(command string, help helpSpec) {
		help.set.VisitAll(func(f *flag.Flag) {
			kind, _ := flag.UnquoteUsage(f)
			_, isList := f.Value.(*nameList)
			if slices.Contains([]string{"NAME", "NAMES", "OID", "USER"}, kind) && f.Name != "host" && !isList && !isSelector(f) {
				t.Errorf("zeoraid %s silently keeps only the last -%s; make it a nameList, or add it to isSelector", command, f.Name)
			}
		})
	})
	absent := filepath.Join(t.TempDir(), "absent")
	runExpecting(t, exitUnknown, "separate the names with commas", "serve", "-config", absent, "-force", "main/a", "-force", "catalog/a")
	runExpecting(t, exitUnknown, "-oid cannot be repeated", "export", "-oid", "1", absent, "-oid", "2")
	runExpecting(t, exitUnknown, "in one -to", "rewind", "-config", absent, "-to", "a=040c5e9ef1e2d3c4", "-to", "b=040c5e9ef1e2d3c4")
}

func TestScriptsMayRepeatAMirrorAndOverrideTheServer(t *testing.T) {
	t.Parallel()
	s := newThreeMirrors(t)
	for _, command := range []string{"status", "verify", "pack -dry-run", "rewind -to " + s.good.String()} {
		once, _, _ := strings.Cut(s.expect(exitClean, "", command+" -mirror main"), " to 0") // the pack time differs
		s.expect(exitClean, once, command+" -mirror main -mirror main -admin none")
	}
	s.expect(exitClean, "", "usage -mirror main -mirror main")

	// Only the last value must not be empty, even if an argument precedes it.
	s.expect(exitClean, "", "recover -mirror main -admin= a")
	runExpecting(t, exitUnknown, "-config is empty", "recover", "-admin", s.url, "-config", "absent", "a", "-config", "")
}

func TestPackRefusesTwoDifferentTimes(t *testing.T) {
	t.Parallel()
	s := newThreeMirrors(t)
	good := "-to " + s.good.String()
	for _, times := range [][2]string{{"-days 30", "-days 0"}, {"-days 0", good}, {good, "-days 0"}, {"-to 2020-01-01", good}} {
		s.expect(exitUnknown, "cannot be combined", "pack -mirror main "+times[0]+" -mirror shop "+times[1])
	}
	if packed := s.matching(isPacked); packed != "" {
		t.Errorf("packed: %s", packed)
	}
	s.expect(exitClean, "mirror shop:\npack: packed", "pack -mirror main -days 0 -mirror shop -days 0")
}

func TestVerifyCoversAllMirrorsAndReportsTheWorst(t *testing.T) {
	t.Parallel()
	s := newThreeMirrors(t)
	if out := s.expect(exitClean, "mirror catalog:\n", "verify -blobs -repair"); strings.Count(out, "the backends are identical") != 3 {
		t.Errorf("not all mirrors were verified:\n%s", out)
	}
	s.expect(exitUnknown, "choose one with -mirror", "verify -accept-damage")
	s.expect(exitClean, `"mirror":"shop"`, "verify -accept-damage -json -mirror main -mirror shop")

	s.expect(exitClean, "", "disable b -mirror main")
	s.expect(exitUnknown, "mirror catalog: succeeded; mirror main: no result; mirror shop: succeeded\n", "verify")
	s.mirrors["catalog"].backend("b").Inject(storagetest.Fault{Call: storagetest.CallIterate})
	s.expect(exitFindings, "mirror catalog: failed; mirror main: no result; mirror shop: succeeded\n", "verify -keep-all")
}

func TestDestructiveCommandsChangeOnlyTheNamedMirrors(t *testing.T) {
	t.Parallel()
	s := newThreeMirrors(t)
	for _, command := range []string{"pack -yes", "disable a", "demote a", "recover -rollback a", "forget x"} {
		s.expect(exitUnknown, "choose one with -mirror", command)
	}
	s.expect(exitUnknown, "no <site> section", "pack -site shop")
	s.expect(exitUnknown, "cannot be combined", "pack -site shop -mirror main")
	s.expect(exitUnknown, `mirror main has no backend "c"; nothing was changed`, "disable c -mirror main -mirror shop")
	pack := strings.Fields("pack -mirror main -mirror shop -admin " + s.url)
	status, errs := interactive(t.Context(), strings.NewReader("y\n"), pack...)
	asked, _, _ := strings.Cut(errs, "Continue?")
	if status != exitClean || !strings.Contains(asked, "mirror main") || !strings.Contains(asked, "mirror shop") {
		t.Errorf("status %d, want one question about both mirrors:\n%s", status, errs)
	}
	s.expect(exitClean, "", "disable b -mirror catalog -mirror main")
	if packed, degraded := s.matching(isPacked), s.matching(isDegraded); packed != "main shop" || degraded != "catalog main" {
		t.Errorf("packed: %s; degraded: %s", packed, degraded)
	}
	s.expect(exitFindings, "mirror shop is optimal", "status -mirror main -mirror shop")
	s.expect(exitClean, "", "recover b -wait -mirror catalog -mirror main")
	s.expect(exitClean, "optimal", "status")
}

func TestNoFurtherPackStartsAfterAnInterrupt(t *testing.T) {
	t.Parallel()
	s := newThreeMirrors(t)
	ctx, interrupt := context.WithCancel(t.Context())
	s.mirrors["main"].backend("a").Inject(storagetest.Fault{Kind: storagetest.Observe, Hook: interrupt})
	status, _, errs := runContext(ctx, "pack", "-mirror", "main", "-mirror", "shop", "-admin", s.url)
	if status != exitUnknown || !strings.Contains(errs, "mirror shop: not started") || isPacked(s.mirrors["shop"].mirror.Status()) {
		t.Errorf("status %d:\n%s", status, errs)
	}
}

// The status of this server names no sites, like that of an older release.
func TestRewindOfNamedMirrorsIsCompleteOrReportsWhatRemains(t *testing.T) {
	t.Parallel()
	s := newThreeMirrors(t)
	rewind, all := "rewind -yes -to "+s.good.String(), " -mirror shop -mirror main -mirror catalog"
	s.expect(exitUnknown, "declare each site", rewind+" -mirror main -mirror catalog")
	s.expect(exitUnknown, "-site is empty", rewind+" -site=")
	s.expect(exitUnknown, "-mirror is empty", rewind+" -mirror=")
	s.wantRoots("bad", "bad", "bad")

	for _, backend := range []string{"a", "b"} {
		s.mirrors["shop"].backend(backend).Inject(storagetest.Fault{Call: storagetest.CallFinish})
	}
	s.expect(exitFindings, "(done: catalog, main; remaining: shop)", rewind+all)
	mirrorfixture.WantData(t, s.mirrors["main"].mirror, 0, storagetest.Pickled("good"))

	s = newThreeMirrors(t)
	s.expect(exitClean, "mirror shop: rewound", "rewind -yes -to "+s.good.String()+all)
	s.wantRoots("good", "good", "good")
}
