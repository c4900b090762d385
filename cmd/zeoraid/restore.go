package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"os"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/restore"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

const restoreCommand = "zeoraid restore"

const restoreHelp = "With -config and no arguments, recovers a server or cluster, running or not. It previews\n" +
	"what each mirror keeps and discards; -yes applies that. The default is the newest history\n" +
	"in any backend or backup. What it discards is saved, and the same command brings it back.\n" +
	"It also exits with 1 if references dangle afterwards, archived commits are still missing, or\n" +
	"a mirror stays as it is although its backup holds another database.\n\n" +
	"With arguments, restores the last archived state, or the one that -at selects, to the new\n" +
	"FileStorage FILE, with its index and blobs. ARCHIVE is a directory or s3://BUCKET/PREFIX.\n" +
	"With -config, it is the name of a <backup> section. Nothing is overwritten, and nothing is\n" +
	"written unless all segments and blobs are present. The file is named FILE.partial until it\n" +
	"is complete; the same command resumes it.\n" + copyExitHelp

type restoreFlags struct {
	*copyFlags
	request      restore.Request
	config, host string
	sites        nameList
	yes          bool
}

func (e env) restore(ctx context.Context, args []string) int {
	set := e.newFlagSet(restoreCommand, "[ARCHIVE FILE]", restoreHelp)
	f := &restoreFlags{copyFlags: e.newCopyFlags(set, args)}
	q := &f.request
	set.StringVar(&q.Options.BlobDir, "blob-dir", "", "new or empty directory `DIR` for the blobs of FILE, required if there are any; or the\nblobs of the file in -from")
	archiveSourceFlags(set, &q.Options)
	set.StringVar(&f.config, "config", "", "the server's configuration `FILE`, which supplies the archives, their keys and credentials")
	set.Var((*nameList)(&q.From), "from", "restore from `SOURCE`: a backend or backup as MIRROR/NAME, a saved Data.fs.tr0, or another\n"+
		"file or archive; may be given once for each mirror")
	set.Var((*nameList)(&q.Only), "mirror", "restore only the mirror `NAME`; may be repeated")
	set.Var(&f.sites, "site", siteUsage)
	set.BoolVar(&q.KeepAll, "keep-all", false, "cut no mirror to a consistent point, even if that splits a transaction or breaks references")
	set.BoolVar(&q.ConvertedBlobs, restore.ConvertedFlag, false,
		"the blobs of the source in -from were changed on purpose: take them even where a\n"+
			"backend has another file that passes its checksum")
	set.StringVar(&f.host, "host", "", "`NAME` of this host in the <cluster>, as for serve")
	set.BoolVar(&f.yes, "yes", false, "apply what the preview shows")
	places, status, ok := e.parseMixed(set, args, 0, 2)
	switch {
	case !ok:
		return status
	case len(places) > 0 || f.config == "":
		return e.restoreFile(ctx, set, f, places)
	case f.sites != nil && q.Only != nil:
		return usageError(set, "%v", errSiteAndMirror)
	case f.job.NoBlobs || f.job.ReuseBlobs != "" || q.Options.BlobDir != "" && len(q.From) == 0:
		return usageError(set, "-blob-dir, -no-blobs and -reuse-blobs are for a new FILE; the configuration names the blobs of a mirror")
	}
	q.At = f.job.At
	set.Visit(func(given *flag.Flag) {
		switch name := "-" + given.Name; name {
		case "-at": // a relative time would mean another moment when it is repeated
			q.Flags = append(q.Flags, name, repeatMoment(q.At))
		case "-from":
			for _, from := range q.From {
				q.Flags = append(q.Flags, name, from)
			}
		case "-mirror":
			for _, mirror := range q.Only {
				q.Flags = append(q.Flags, name, mirror)
			}
		case "-blob-dir", "-key-file", "-run":
			q.Flags = append(q.Flags, name, given.Value.String())
		case "-keep-all":
			if q.KeepAll {
				q.Flags = append(q.Flags, name)
			}
		case "-allow-missing-blobs", "-" + restore.ConvertedFlag:
			q.Flags = append(q.Flags, name+"="+given.Value.String())
		}
	})
	return e.restoreSite(ctx, f)
}

func repeatMoment(m location.Moment) string {
	if m.Named {
		return m.TID.String()
	}
	return pointintime.Format(m.TID, time.Local)
}

// restoreFile is the form with two arguments.
func (e env) restoreFile(ctx context.Context, set *flag.FlagSet, f *restoreFlags, places []string) int {
	if !checkArgCount(set, places, 2, 2) {
		e.printHint("to recover a server, give only -config FILE")
		return exitUnknown
	}
	opts := f.request.Options
	namesMirrors := f.request.Only != nil || f.sites != nil
	if f.request.From != nil || namesMirrors || f.request.KeepAll || f.request.ConvertedBlobs || f.host != "" || f.yes {
		return usageError(set, "-from, -mirror, -site, -keep-all, -converted-blobs, -host and -yes apply only without arguments")
	}
	if f.config != "" {
		backup, err := configuredBackup(f.config, places[0])
		if err != nil {
			return usageError(set, "%v", err)
		}
		places[0], opts.KeyFile, opts.S3 = backup.URL, cmp.Or(opts.KeyFile, backup.KeyFile), backup.S3
	}
	f.job.Source = location.Location{Kind: location.Archive, Target: places[0], Options: opts}
	dest, err := location.Parse(places[1], opts)
	if info, statErr := os.Stat(places[0]); err == nil && (dest.Kind != location.File || statErr == nil && !info.IsDir()) {
		err = errors.New(`expected an archive and the path of a new file, such as var/Data.fs; "zeoraid copy" accepts other kinds`)
	}
	if err != nil {
		return usageError(set, "%v", err)
	}
	f.job.Dest, f.job.NewFile = dest, true
	return e.runCopy(ctx, set.Name(), f.copyFlags)
}

// jsonRestore is a line of the JSON output of a site's restore. Its type is "preview" or "report".
type jsonRestore struct {
	Type string `json:"type"`
	*restore.Plan
	State decision.State `json:"state,omitempty"`
	Back  string         `json:"back,omitempty"` // the command that takes the restore back
}

// say prints a line of the text output.
func (f *restoreFlags) say(e env, text string) {
	if !f.json {
		printLine(e.stdout, "%s", text)
	}
}

// restoreSite is the form without arguments.
func (e env) restoreSite(ctx context.Context, f *restoreFlags) int {
	cfg, err := config.Load(f.config, config.Options{Host: f.host})
	if err != nil {
		return e.restoreFailed(f, err)
	}
	mirrors, err := configuredMirrors(cfg, f.sites)
	if err != nil {
		return e.restoreFailed(f, err)
	}
	for _, name := range mirrors {
		f.request.Only = append(f.request.Only, name)
		f.request.Flags = append(f.request.Flags, "-mirror", name) // a suggested command may add another
	}
	f.request.Config = cfg
	plan := &restore.Plan{Request: f.request}
	defer plan.Close()
	becomeRoot, err := daemon.ReadAsServer(ctx, cfg)
	if err != nil {
		return e.restoreFailed(f, err)
	}
	defer daemon.IsolateHungBackups(cfg, func(dir string) {
		e.warn(restoreCommand, "the disk of "+dir+" is not responding; waiting up to a minute for it")
	})()
	var newDirs []string
	if err = plan.Make(ctx); err == nil {
		newDirs = plan.NewDirs()
	}
	err = cmp.Or(becomeRoot(), err)
	if f.json {
		e.printJSON(hexIDs{jsonRestore{Type: "preview", Plan: plan}})
	}
	for _, line := range plan.Lines() {
		f.say(e, line)
	}
	if err != nil {
		return e.restoreFailed(f, err)
	}
	for _, warning := range plan.Warnings {
		e.warn(restoreCommand, warning)
	}
	if !plan.Empty() && daemon.StaysRoot(ctx, cfg) {
		e.warn(restoreCommand, "the restored files will belong to root; if the server runs as another user, first add to <runner>: user NAME")
	}
	confirmed := plan.With("-yes")
	if plan.Empty() {
		f.say(e, whyNoRestore(plan))
	}
	sayClosing := func() {
		if plan.Closing != "" {
			f.say(e, plan.Closing)
		}
	}
	switch {
	case f.yes && (!plan.Empty() || plan.Running):
		sayClosing()
		return e.runRestore(ctx, f, plan, newDirs)
	case plan.Empty() && plan.Earlier != nil:
		f.say(e, restore.Advice(plan.Config, "to withdraw the earlier restore", confirmed))
	case !plan.Empty():
		if len(newDirs) > 0 {
			f.say(e, "these directories will be created, so mount their disks first: "+strings.Join(newDirs, ", "))
		}
		if plan.Running {
			where := ""
			if len(plan.Untouched) > 0 {
				where = " to the restored mirrors"
			}
			f.say(e, "the server is running: the restore also discards what clients commit"+where+" after this preview, and they reconnect")
			if len(plan.Untouched) > 0 && plan.Config.Cluster != nil {
				f.say(e, "this host takes over for the restore, so the clients of the other mirrors pause as in a switchover")
			}
		}
		f.say(e, "nothing was changed; "+restore.Advice(plan.Config, "to restore", confirmed))
	}
	sayClosing()
	if f.yes && remainingFaults(plan) != nil {
		return exitRecovering
	}
	return exitClean
}

const (
	lacksCommitsAdvice = "a backup has commits that the served history lacks; to get them back, choose a history that is marked missing"
	foreignAdvice      = "a backup holds another database; check its url or, if the server was started empty by mistake, choose the history that is marked foreign"
	lacksBlobsAdvice   = `blobs are missing; to bring them back, run the command in each line "lacks"`
)

// whyNoRestore returns the conclusion of an empty plan.
func whyNoRestore(plan *restore.Plan) string {
	switch {
	case plan.LacksCommits():
		return "nothing was changed, but " + lacksCommitsAdvice
	case plan.HasForeign():
		return "nothing was changed, but " + foreignAdvice
	case plan.LacksBlobs():
		return "nothing was changed, but " + lacksBlobsAdvice
	}
	return "nothing to restore: the newest history is being served; to go back, add -at TIME or -from SOURCE"
}

// runRestore carries out the plan, and waits for a running server.
func (e env) runRestore(ctx context.Context, f *restoreFlags, plan *restore.Plan, newDirs []string) int {
	if err := daemon.BecomeServer(plan.Config, newDirs); err != nil {
		return e.restoreFailed(f, err)
	}
	p, job, status := e.newProgress(restoreCommand, f.quiet), f.job, exitClean
	if plan.LacksBlobs() || plan.LeavesCommits() || plan.LeavesForeign() {
		status = exitRecovering
	}
	job.Progress = func(r transfer.Result) {
		p.show(func() string { return describeCopyProgress(r, e.now().Sub(p.start)) })
	}
	job.Warn = func(message string) {
		p.clear()
		e.warn(restoreCommand, message)
	}
	job.CaughtUp = func(transfer.Result) {}
	job.MissingBlob = func(oid storage.OID, tid storage.TID) {
		status = exitRecovering
		job.Warn("missing blob: oid " + oid.String() + ", tid " + tid.String())
	}
	d, err := plan.Run(ctx, job, func(step string) {
		p.clear()
		p.start = e.now()
		f.say(e, step)
	})
	if plan.RestoresDamage() {
		status = exitRecovering
	}
	switch p.clear(); {
	case err != nil && ctx.Err() != nil:
		return e.restoreFailed(f, location.Refuse("run the same command again to resume", "interrupted; no database was changed"))
	case err != nil:
		return e.restoreFailed(f, err)
	case d == nil:
		return status
	}
	for _, line := range plan.StartObstacles() {
		f.say(e, line)
	}
	switch d, err = plan.Await(ctx, d); {
	case err != nil:
		return e.restoreFailed(f, location.Refuse("to see its state, run: "+restore.Command(plan.Config), "the restore is stored, but its result is unknown: %v", err))
	case d.Problem != "":
		return e.restoreFailed(f, location.Refuse(restore.Advice(plan.Config, "to preview it again", d.Command), "the restore is %s: %s", d.State, d.Problem))
	case d.Active() && plan.Running:
		return e.restoreFailed(f, location.Refuse("see the server's log; start any stopped host, and restart a server that was upgraded while it ran",
			"the restore is stored, but the server has not applied it yet"))
	case d.Active() && plan.Config.Cluster != nil:
		f.say(e, "prepared; start the server as usual to complete the restore, on this host first: commits through other hosts would suspend it")
		if plan.Config.Cluster.Embedded() {
			f.say(e, "if most hosts are lost or empty, but this one is not, repeat the command once it runs")
		}
	case d.Active():
		f.say(e, "prepared; start the server as usual to complete the restore")
	case len(d.Choices) == 0:
		f.say(e, "this host joins the cluster; check the status, because a backend with transactions that the cluster lacks is not resynced")
	default:
		f.say(e, "restored; the other backends are resynced in the background")
		for _, line := range plan.ResyncObstacles(ctx) {
			f.say(e, line)
		}
	}
	checkRestoredReferences(ctx, plan, d.State == decision.Applied, func(step string) { f.say(e, step) }, job.Warn)
	for _, fault := range remainingFaults(plan) {
		f.say(e, fault)
		status = exitRecovering
	}
	report := jsonRestore{Type: "report", State: d.State}
	if report.Back = restore.WayBackCommand(plan.Config, d); report.Back != "" {
		f.say(e, restore.Advice(plan.Config, "to take it back", report.Back))
	} else if plan.Discards() {
		f.say(e, "the resync saves what is discarded; to list the saved histories for -from, run: "+restore.Command(plan.Config))
	}
	if f.json {
		e.printJSON(report)
	}
	return status
}

// checkRestoredReferences runs the checks that follow a restore.
func checkRestoredReferences(ctx context.Context, plan *restore.Plan, applied bool, step, warn func(string)) {
	shown := len(plan.Warnings)
	if applied {
		if err := plan.CheckLateCommits(ctx); err != nil {
			warn("cannot check the references that clients have committed during the restore: " + err.Error())
		}
	}
	if err := plan.CheckPackedReferences(ctx, applied, step); err != nil {
		warn("cannot check whether a pack has removed objects that another database refers to: " + err.Error())
	}
	for _, warning := range plan.Warnings[shown:] {
		warn(warning)
	}
}

// remainingFaults returns what keeps a restore from being a success.
func remainingFaults(plan *restore.Plan) (lines []string) {
	if plan.LacksBlobs() {
		lines = append(lines, "in another mirror, "+lacksBlobsAdvice)
	}
	if plan.LeavesCommits() {
		lines = append(lines, "in another mirror, "+lacksCommitsAdvice)
	}
	if plan.LeavesForeign() {
		lines = append(lines, "in another mirror, "+foreignAdvice)
	}
	if plan.Dangling != "" {
		lines = append(lines, plan.Dangling)
	}
	return lines
}

func (e env) restoreFailed(f *restoreFlags, err error) int {
	hint := sourceHint(err)
	if user, ok := errors.AsType[*daemon.UserError](err); ok {
		hint = user.Hint
	} else if errors.Is(err, os.ErrPermission) {
		hint = "run the command as root or as the server's user, who must be able to read the source"
	}
	if f.json {
		e.printJSON(newJSONFailure(err, hint))
	}
	for line := range strings.SplitSeq(restoreCommand+": "+err.Error(), "\n") {
		printLine(e.stderr, "%s", line)
	}
	e.printHint(hint)
	if errors.Is(err, transfer.ErrDiffers) {
		return exitFindings
	}
	return exitUnknown
}
