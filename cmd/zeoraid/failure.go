package main

// With -json, every command that cannot do its work prints a jsonFailure; see docs/reference/commands.md.

import "github.com/zeoraid/raidstorage/admin"

// kindUnknown is the kind of a failure that no server has classified.
const kindUnknown admin.Kind = "unknown"

// jsonFailure is the JSON output of a command that cannot do its work.
type jsonFailure struct {
	Failure admin.Failure `json:"failure"`
}

func newJSONFailure(err error, hint string) jsonFailure {
	return jsonFailure{admin.Failure{Kind: kindUnknown, Text: err.Error(), Hint: hint}}
}

// printFailure explains on standard error why a command has failed. With asJSON, it also prints a jsonFailure.
func (e env) printFailure(command string, asJSON bool, err error, hint string) {
	if asJSON {
		e.printJSON(newJSONFailure(err, hint))
	}
	printLine(e.stderr, "%s: %v", command, err)
	e.printHint(hint)
}

// printMessage prints a message of the server as JSON. If the operation has failed, anything that it has
// to report becomes a message of progress, which a jsonFailure follows.
func (e env) printMessage(f *adminFlags, m admin.Message) {
	if m.Failure == nil || m.Report != nil { // the findings of a verification are its result
		e.printJSON(m)
		return
	}
	failure := *m.Failure
	if m.Pack != nil || m.Rewind != nil || len(m.Rewinds)+len(m.Difference)+len(m.Warnings)+len(m.Notes) > 0 {
		m.Type, m.Failure = admin.TypeProgress, nil
		e.printJSON(m)
	}
	e.printJSON(f.jsonFailure(failure))
}

// jsonFailure returns the JSON form of failure. Its text names any mirror, because a command may work on several.
func (f *adminFlags) jsonFailure(failure admin.Failure) jsonFailure {
	if f.oneOfSeveral {
		failure.Text = "mirror " + f.mirror() + ": " + failure.Text
	}
	return jsonFailure{failure}
}
