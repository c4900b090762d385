package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

func (e env) check(ctx context.Context, args []string) int {
	set := e.newFlagSet("zeoraid check", "", "Validates a configuration file, and the files and directories that it names. It starts,\n"+
		"creates and locks nothing and opens no connection, so the server may be running. Run it as\n"+
		"the user who starts the server. Errors prevent a start; warnings do not. It also lists\n"+
		"the server's ports, and who can use each. With several storages, it samples the references\n"+
		"between them, to suggest <site> sections and to test the existing ones.\n"+
		"To check a database instead, use \"zeoraid verify\" or \"zeoraid fs check\".\n"+
		"Exit status: 0 valid, 1 warnings with -strict, 2 errors, 3 unreadable file or usage error.")
	var path string
	set.StringVar(&path, "config", "", "configuration `FILE` to validate; by default $"+configEnvVar)
	set.StringVar(&path, "C", "", "configuration `FILE`; same as -config")
	host := set.String("host", "", "`NAME` of this host in the <cluster>, as for serve")
	strict := set.Bool("strict", false, "exit with 1 if there are warnings")
	asJSON := set.Bool("json", false, "print the result as JSON")
	sampleTime := set.Duration("sample-time", defaultSampleTime, "read references between databases for at most this `DURATION`; 0 reads none")
	rest, status, ok := e.parseMixed(set, args, 0, len(args))
	if !ok {
		return status
	}
	path = cmp.Or(path, e.site.named)
	if path == "" || len(rest) > 0 {
		return usageError(set, "name a configuration file with -config; for a Data.fs, run: zeoraid fs check FILE")
	}
	r, err := checkConfig(path, *host)
	if err != nil {
		e.printFailure(set.Name(), *asJSON, err, "")
		return exitUnknown
	}
	advice, contradicted := checkSites(ctx, r.Config, *sampleTime)
	warnings, notes := checkCriticalHosts(r.Config)
	r.Warnings = slices.Concat(r.Warnings, contradicted, warnings)
	advice.Notes = append(notes, advice.Notes...)
	if len(r.Errors) > 0 {
		status = exitFindings
	} else if len(r.Warnings) > 0 && *strict {
		status = exitRecovering
	}
	switch {
	case *asJSON:
		e.printJSON(struct {
			File     string      `json:"file"`
			Valid    bool        `json:"valid"`
			Errors   []faultJSON `json:"errors"`
			Warnings []faultJSON `json:"warnings"`
			Ports    []port      `json:"ports"`
			siteAdvice
		}{path, len(r.Errors) == 0, faultsJSON(r.Errors), faultsJSON(r.Warnings), portsOf(r.Config), advice})
	default:
		printPorts(e.stdout, portsOf(r.Config))
		printFaults(e.stdout, "error", r.Errors)
		printFaults(e.stdout, "warning", r.Warnings)
		printLowQuorums(e.stdout, r.Config)
		advice.print(e.stdout, path)
		verdict := "valid"
		if len(r.Errors) > 0 {
			verdict = "invalid"
		}
		printLine(e.stdout, "%s is %s: %s, %s",
			path, verdict, present.Count(len(r.Errors), "error", "errors"), present.Count(len(r.Warnings), "warning", "warnings"))
	}
	return status
}

// checkCriticalHosts names the hosts whose loss would stop commits. What the operator has chosen is only a note,
// because a warning would fail -strict. cfg may be nil.
func checkCriticalHosts(cfg *config.Config) (warnings []config.Fault, notes []string) {
	for _, v := range daemon.CriticalHosts(cfg) {
		text := v.Reason + ", so commits stop if that host is lost"
		if !v.Misplaced {
			notes = append(notes, text)
			continue
		}
		hint := "keep one full backend on each host"
		warnings = append(warnings, config.Fault{Pos: v.Pos, Message: text, Hint: hint})
	}
	return warnings, notes
}

// printLowQuorums points out a write-quorum 1 that may be left over from a restore. It may also be intended,
// so it is not a warning, which would fail -strict. cfg may be nil.
func printLowQuorums(w io.Writer, cfg *config.Config) {
	if cfg == nil {
		return
	}
	for _, s := range cfg.Storages {
		if m, ok := s.Kind.(*config.Mirror); ok && m.WriteQuorum == 1 {
			if n := defaultWriteQuorum(m.Members); n > 1 {
				printLine(w, "%v: note: write-quorum 1 is below the default of %d; %s", s.Pos, n, limits.LowQuorumHint)
			}
		}
	}
}

func defaultWriteQuorum(backends []config.Storage) int {
	full := slices.DeleteFunc(slices.Clone(backends), func(b config.Storage) bool { return b.Role != storage.RoleFull })
	return limits.DefaultWriteQuorum(len(full))
}

// checkConfig adds the conditions of serve itself to [config.Check].
func checkConfig(path, host string) (*config.Report, error) {
	r, err := config.Check(path, config.Options{Host: host})
	if err != nil || r.Config == nil {
		return r, err
	}
	if r.Config.Cluster == nil && host != "" {
		r.Errors = append(r.Errors, config.Fault{Pos: config.Pos{File: path}, Message: "-host requires a <cluster> section"})
	}
	if err, ok := errors.AsType[*daemon.UserError](daemon.CheckUser(r.Config)); ok {
		r.Errors = append(r.Errors, config.Fault{Pos: r.Position("runner", "user"), Message: err.Error(), Hint: err.Hint})
	}
	return r, nil
}

// faultsOf returns the faults that err lists, or err as a single fault.
func faultsOf(err error) []config.Fault {
	if invalid, ok := errors.AsType[*config.Error](err); ok {
		return invalid.Faults
	}
	return []config.Fault{{Message: err.Error()}}
}

// printFaults prints faults in the form that compilers use and editors understand.
func printFaults(w io.Writer, severity string, faults []config.Fault) {
	for _, f := range faults {
		f.Message = fmt.Sprintf("%s: %s", severity, f.Message)
		printLine(w, "%s", f)
	}
}

type faultJSON struct {
	File    string `json:"file,omitempty"`
	Line    int    `json:"line,omitempty"`
	Message string `json:"message"`
	Hint    string `json:"hint,omitempty"`
}

func faultsJSON(faults []config.Fault) []faultJSON {
	all := []faultJSON{}
	for _, f := range faults {
		all = append(all, faultJSON{f.File, f.Line, f.Message, f.Hint})
	}
	return all
}
