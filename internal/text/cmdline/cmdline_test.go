package cmdline

import (
	"log/slog"
	"strings"
	"testing"
)

func TestCommandsInProseAreCompleted(t *testing.T) {
	t.Parallel()
	target := Target{Admin: "db:1", TokenFile: "/t", Mirror: "a b", Archive: []string{"/b", "-key-file", "/k"}, Config: "/c", Section: "m/b"}
	expand := strings.NewReplacer("ALL", "-admin db:1 -token-file /t -mirror 'a b'")
	for text, want := range map[string]string{
		"run: " + OnBackend("recover", "it's on", "-wait"):  `run: zeoraid recover 'it'\''s on' -wait ALL`,
		OnBackend("recover", "-x", "-wait"):                 "zeoraid recover -wait ALL -- -x",
		"run zeoraid recover b.1. Then zeoraid verify; or":  "run zeoraid recover b.1 ALL. Then zeoraid verify ALL; or",
		`"zeoraid pack -to 04 -dry-run" shows it`:           `"zeoraid pack -to 04 -dry-run ALL" shows it`,
		"see zeoraid backup status, and retry":              "see zeoraid backup status -admin db:1 -mirror 'a b', and retry",
		"run zeoraid reload before that":                    "run zeoraid reload -admin db:1 -token-file /t before that",
		"zeoraid verify -mirror m -admin x -token-file 'y'": "zeoraid verify -admin db:1 -token-file /t -mirror m",
		`run "zeoraid backup verify -full" again`:           `run "zeoraid backup verify -full /b -key-file /k" again`,
		"run zeoraid backup adopt and start":                "run zeoraid backup adopt /b -key-file /k and start",
		OnBackend("recover", "b.", "-wait"):                 "zeoraid recover 'b.' -wait ALL",
		"run zeoraid backup expire; or":                     "run zeoraid backup expire -config /c m/b; or",
		"zeoraid rewind -yes -to 04":                        "zeoraid rewind -to 04 ALL -yes",

		"zeoraid backup adopt -config zeo.conf offsite": "",
		"zeoraid backup adopt /other -key-file k":       "",
		"zeoraid backup status s3://bucket/x":           "",
		"run zeoraid switchover -force on the survivor": "",
		"go to the leader and run zeoraid reload there": "",
		"zeoraid serve -force a, or /bin/zeoraid pack":  "",
	} {
		if want == "" {
			want = text
		}
		got := target.Complete(text)
		if want = expand.Replace(want); got != want {
			t.Errorf("%s\n got %s\nwant %s", text, got, want)
		}
		if again := target.Complete(got); again != got {
			t.Errorf("%s is completed again: %s", got, again)
		}
	}
}

func TestImpliedAddressReplacesAnother(t *testing.T) {
	t.Parallel()
	if got := (Target{Admin: ImpliedAdmin}).Complete("zeoraid verify -admin db:1 -mirror m"); got != "zeoraid verify -mirror m" {
		t.Error(got)
	}
}

func TestPathOfABackendDoesNotRepeatItsKey(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	log := WithBackend(slog.New(slog.NewTextHandler(&out, nil)), "a")
	log.Info("packed", "backend", "/disk/Data.fs")
	log.With("backend", "/disk/Data.fs").Info("repaired")
	if strings.Count(out.String(), " backend=a file=/disk/Data.fs\n") != 2 {
		t.Error(out.String())
	}
}

func TestLoggedHintNamesItsMirror(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	log := WithServer(slog.New(slog.NewTextHandler(&out, nil)), Target{}, true)
	log.With("storage", "shop").With("backend", "a").Warn("damage", "storage", "/disk/Data.fs", "user", "zeoraid verify", "hint", "run zeoraid verify")
	if !strings.Contains(out.String(), `user="zeoraid verify" hint="run zeoraid verify -mirror shop"`) {
		t.Error(out.String())
	}
}
