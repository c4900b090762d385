package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/archive"
	tasks "github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

func (e env) backup(ctx context.Context, args []string) int {
	return e.dispatch(ctx, "zeoraid backup", args, []subcommand{
		{"init", "create an archive", e.backupInit},
		{"status", "show the backups of a server, or what an archive can restore", e.backupStatus},
		{"verify", "check an archive by restoring it", e.backupVerify},
		{"adopt", "let another mirror write to an archive", e.backupAdopt},
		{"expire", "delete the data that is older than the retention period", e.backupExpire},
	})
}

const (
	archiveHelp = "URL is a directory or s3://BUCKET/PREFIX. With -config, give the name of a <backup> section\ninstead.\n"
	archiveExit = "Exit status: 0 done, 2 refused or failed, 3 usage error or cancelled."
)

// archiveFlags name an archive.
type archiveFlags struct {
	set             *flag.FlagSet
	config, keyFile string
	json            bool
	backup          config.Backup // set by resolve, as is target
	target          cmdline.Target
}

func (f *archiveFlags) register(set *flag.FlagSet) {
	f.set = set
	if set.Lookup("config") == nil {
		set.StringVar(&f.config, "config", "", "take the settings from a <backup> section of this configuration `FILE`")
	}
	set.StringVar(&f.keyFile, "key-file", "", "`FILE` with the key of an encrypted archive")
	if set.Lookup("json") == nil {
		set.BoolVar(&f.json, "json", false, "print one JSON object per line")
	}
}

// resolve sets f.backup from the argument, and prints a usage error if it cannot.
func (f *archiveFlags) resolve(arg string) bool {
	f.backup = config.Backup{URL: arg}
	var err error
	if f.config != "" {
		f.backup, err = configuredBackup(f.config, arg)
	}
	if err == nil {
		_, err = f.backup.Store()
	}
	if err != nil {
		usageError(f.set, "%v", err)
	}
	f.backup.KeyFile = cmp.Or(f.keyFile, f.backup.KeyFile)
	f.target.Config, f.target.Section = cmdline.Path(f.config), arg
	if f.config == "" || f.keyFile != "" {
		f.target.Archive = cmdline.ArchiveArgs(f.backup.URL, f.backup.KeyFile)
	}
	return err == nil
}

func configuredBackup(path, name string) (config.Backup, error) {
	cfg, err := config.Load(path, config.Options{})
	if err != nil {
		return config.Backup{}, err
	}
	var found []config.Backup
	var names []string
	for _, s := range cfg.Storages {
		m, ok := s.Kind.(*config.Mirror)
		for i := 0; ok && i < len(m.Backups); i++ {
			full := config.MemberName(s.Name, m.Backups[i].Name)
			names = append(names, full)
			if name == full || name == m.Backups[i].Name {
				found = append(found, m.Backups[i])
			}
		}
	}
	if len(found) != 1 {
		return config.Backup{}, fmt.Errorf("%s has %d <backup> sections with the given name, instead of one; its backups are %q", path, len(found), names)
	}
	return found[0], nil
}

// parseArchive parses the arguments of a command that takes one archive.
func (e env) parseArchive(f *archiveFlags, args []string) (status int, ok bool) {
	rest, status, ok := e.parseMixed(f.set, args, 1, 1)
	if !ok {
		return status, false
	}
	return exitUnknown, f.resolve(rest[0])
}

// open opens the archive with archive.Open or archive.Init.
func (f *archiveFlags) open(ctx context.Context, how func(context.Context, archive.Store, archive.Options) (*archive.Archive, error)) (*archive.Archive, error) {
	store, err := f.backup.Store()
	if err != nil {
		return nil, err
	}
	opts, err := f.backup.Options()
	if err != nil {
		return nil, err
	}
	return how(ctx, store, opts)
}

// offerComplete returns the advice to restore the latest complete state of an archive that lacks files, or "".
func (f *archiveFlags) offerComplete(ctx context.Context, a *archive.Archive, run string, failure error) string {
	source := f.target.Archive
	if f.config != "" {
		source = []string{"-config", f.target.Config, f.target.Section}
		if f.keyFile != "" {
			source = append(source, "-key-file", cmdline.Path(f.keyFile))
		}
	}
	if run != "" {
		source = append(slices.Clone(source), "-run", run)
	}
	return location.OfferComplete(ctx, a, archive.Target{Run: run}, failure, func(last, _ storage.TID) string {
		dest := []string{"restored.fs", "-blob-dir", "restored-blobs"}
		return cmdline.Build(slices.Concat([]string{"restore", "-at", last.String()}, source, dest)...)
	})
}

// archiveResult prints the error if there is one, and otherwise the result as JSON or text. It
// returns the exit status.
func (e env) archiveResult(f *archiveFlags, err error, result any, format string, args ...any) int {
	switch {
	case err != nil && f.json:
		e.printJSON(newJSONFailure(err, f.target.Complete(location.Hint(err))))
	case err != nil:
		printLine(e.stderr, "%s: %v", f.set.Name(), err)
		e.printHint(f.target.Complete(location.Hint(err)))
	case f.json:
		e.printJSON(result)
	default:
		printLine(e.stdout, format, args...)
	}
	switch {
	case errors.Is(err, context.Canceled):
		return exitUnknown
	case err != nil:
		return exitFindings
	}
	return exitClean
}

func (e env) backupInit(ctx context.Context, args []string) int {
	var f archiveFlags
	f.register(e.newFlagSet("zeoraid backup init", "URL", "Creates an archive in an empty location. Run it as the server's user. With -key-file, the\n"+
		"archive is encrypted, and a key is generated unless the file exists.\n"+archiveHelp+archiveExit))
	var recipients []string
	f.set.Func("recipient", "age public `KEY` whose owner can also open the archive; repeatable", func(key string) error {
		recipients = append(recipients, key)
		return nil
	})
	if status, ok := e.parseArchive(&f, args); !ok {
		return status
	}
	generated, err := ensureKey(f.backup.KeyFile, recipients...)
	var a *archive.Archive
	mayUseKey := false // an archive may have been created with it
	if err == nil {
		a, err = f.open(ctx, func(ctx context.Context, store archive.Store, opts archive.Options) (*archive.Archive, error) {
			opts.Recipients = recipients
			a, err := archive.Init(ctx, store, opts)
			mayUseKey = err == nil || !wasRefused(ctx, store, opts, err)
			return a, err
		})
	}
	if generated && err != nil && !mayUseKey { // the new key must not be mistaken for that of an archive
		err = errors.Join(err, os.Remove(f.backup.KeyFile))
	} else if generated {
		printLine(e.stderr, "generated the key %s; keep a copy on another machine, because nothing can be restored without it", f.backup.KeyFile)
	}
	if err != nil {
		return e.archiveResult(&f, err, nil, "")
	}
	return e.archiveResult(&f, nil, map[string]any{"url": a.Name(), "encrypted": a.Encrypted()}, "created archive %s", a.Name())
}

// wasRefused reports whether the failure of [archive.Init] has certainly created no archive.
func wasRefused(ctx context.Context, store archive.Store, opts archive.Options, failure error) bool {
	if errors.Is(failure, archive.ErrExists) || errors.Is(failure, archive.ErrKey) {
		return true
	}
	_, err := archive.Open(ctx, store, opts)
	return errors.Is(err, archive.ErrNotArchive)
}

// ensureKey durably writes a new key that suits the recipients to path, unless path is empty or exists.
func ensureKey(path string, recipients ...string) (generated bool, err error) {
	if path == "" {
		return false, nil
	}
	key, _, err := archive.GenerateKeyFor(recipients)
	if err != nil {
		return false, err
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return false, nil
	} else if err != nil {
		return false, fmt.Errorf("create key file: %w", err)
	}
	_, err = file.Write(key)
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
		return false, errors.Join(fmt.Errorf("write key file: %w", err), os.Remove(path))
	}
	return true, portablefs.SyncDir(filepath.Dir(path))
}

func (e env) backupVerify(ctx context.Context, args []string) int {
	var f archiveFlags
	f.register(e.newFlagSet("zeoraid backup verify", "URL", "Restores the latest state into a temporary file, checks that file, and hashes all its\n"+
		"blobs. It records the result in the archive, if it may write there: a success lets older\n"+
		"data expire, and \"zeoraid backup status\" reports a failure until a verification passes.\n"+
		archiveHelp+"Exit status: 0 intact, 2 damaged or failed, 3 usage error or interrupted."))
	var opts archive.VerifyOptions
	f.set.BoolVar(&opts.Full, "full", false, "also read the segments and blobs of all earlier states")
	f.set.StringVar(&opts.Run, "run", "", "verify the history that leads to `RUN`, if the archive holds several")
	tempDir := f.set.String("temp-dir", "", "`DIR` with space for the restored Data.fs; by default $TMPDIR")
	quiet := f.set.Bool("quiet", false, "show no progress")
	if status, ok := e.parseArchive(&f, args); !ok {
		return status
	}
	f.backup.TempDir = cmp.Or(*tempDir, f.backup.TempDir)
	var report archive.VerifyReport
	a, err := f.open(ctx, archive.Open)
	if err == nil {
		p := e.newProgress("backup verify", *quiet || f.json || !e.terminal) // cron mails any output
		report, err = a.Verify(tasks.WithBoard(ctx, &tasks.Board{OnCount: p.step}), opts)
		p.clear()
		if offer := f.offerComplete(ctx, a, opts.Run, err); offer != "" {
			err = &location.Refusal{Err: err, Hint: offer}
		}
	}
	for _, problem := range report.Problems {
		printLine(e.stderr, "%s", problem)
	}
	if f.json && len(report.Problems) > 0 && errors.Is(err, archive.ErrDamaged) {
		e.printJSON(hexIDs{jsonVerified{report, f.target.Complete(location.Hint(err))}})
		return exitFindings
	}
	if err == nil && report.LostBlobs > 0 {
		printLine(e.stderr, "warning: the database had lost %s, which the archive lacks too", plural(report.LostBlobs, "blob", "blobs"))
	}
	if err == nil && !report.Recorded {
		printLine(e.stderr, "warning: the result could not be recorded in the archive, so it does not let older data expire")
	}
	if err == nil && len(report.Marked) > 0 {
		e.archiveResult(&f, nil, hexIDs{report}, "damaged: the archive restores, but has %s with a damage mark, the first %s",
			plural(int64(len(report.Marked)), "transaction", "transactions"), admin.TID(report.Marked[0]).Dated())
		e.printHint(f.target.Complete(`the database had that damage when it was archived; repair it with "zeoraid verify -repair", with -blobs for a blob, and the server writes a new base`))
		return exitFindings
	}
	return e.archiveResult(&f, err, hexIDs{report}, "verified: restored %s through %s, and hashed %s",
		plural(report.Transactions, "transaction", "transactions"), admin.TID(report.TID).Dated(), plural(report.Blobs, "blob", "blobs"))
}

func (e env) backupAdopt(ctx context.Context, args []string) int {
	var f archiveFlags
	f.register(e.newFlagSet("zeoraid backup adopt", "URL", "Hands an archive to the next mirror that has its database, unless the present owner still\n"+
		"runs, and clears the backup-clones warning. First stop that owner or the clone.\n"+
		"It also accepts the loss that backup-went-back reports; the server may keep running for that.\n"+
		"Nothing is deleted, but the histories that are given up expire after the retention period.\n"+archiveHelp+archiveExit))
	var yes bool
	registerYes(f.set, &yes)
	if status, ok := e.parseArchive(&f, args); !ok {
		return status
	}
	a, err := f.open(ctx, archive.Open)
	if err != nil {
		return e.archiveResult(&f, err, nil, "")
	}
	timelines, _ := a.Timelines(ctx) // only for the warning
	for _, t := range timelines {
		if t.Undecided {
			e.warn(f.set.Name(), fmt.Sprintf("this accepts the loss of commits in run %s, up to %s, which then expire",
				t.Run, admin.TID(t.Last).Dated()))
		}
	}
	if !e.confirm(ctx, yes, "This lets another mirror take over "+a.Name()+". The history of its present owner then expires.") {
		return exitUnknown
	}
	return e.archiveResult(&f, a.Adopt(ctx, ""), map[string]string{"url": a.Name()}, "archive %s now belongs to the next server that backs up this database; the previous owner must be stopped", a.Name())
}

func (e env) backupExpire(ctx context.Context, args []string) int {
	var f archiveFlags
	f.register(e.newFlagSet("zeoraid backup expire", "URL", "Deletes what is not needed to restore any time in the retention period, and merges small\n"+
		"segments. A server does both itself, unless its <backup> section has \"expire no\".\n"+archiveHelp+archiveExit))
	var opts archive.ExpireOptions
	f.set.Func("retention", "keep the last `DURATION` restorable, such as 30d; required without -config", func(text string) (err error) {
		opts.Retention, err = config.ParseRetention(text)
		return err
	})
	f.set.BoolVar(&opts.DryRun, "dry-run", false, "report what would be deleted, without deleting it")
	var yes bool
	registerYes(f.set, &yes)
	if status, ok := e.parseArchive(&f, args); !ok {
		return status
	}
	if opts.Retention == 0 && f.config == "" {
		return usageError(f.set, "-retention is missing")
	}
	opts.Retention = cmp.Or(opts.Retention, f.backup.Retention, archive.DefaultRetention)
	a, err := f.open(ctx, archive.Open)
	if err != nil {
		return e.archiveResult(&f, err, nil, "")
	}
	verb := "would delete"
	if !opts.DryRun {
		verb = "deleted"
		oldest := formatTime(time.Now().Add(-opts.Retention))
		if !e.confirm(ctx, yes, "This permanently deletes from "+a.Name()+" the states before "+oldest+".") {
			return exitUnknown
		}
	}
	report, err := a.Expire(ctx, opts)
	e.warn("zeoraid backup expire", report.Postponed)
	merges := ""
	if report.Merged+report.Replaced > 0 {
		merges = fmt.Sprintf("; merged %s, and removed %d that were merged earlier",
			plural(report.Merged, "segment", "segments"), report.Replaced)
	}
	return e.archiveResult(&f, err, report, "%s %s, %s%s", verb, plural(report.Objects, "object", "objects"), plaintext.Size(report.Bytes), merges)
}
