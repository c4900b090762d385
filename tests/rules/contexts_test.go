package rules

import (
	"go/ast"
	"go/types"
	"strings"
	"testing"
)

// contextKeys returns the permitted keys of context values, each with its reason. A value reaches every
// call below it, also those of a nested mirror, and no signature shows it. Whatever decides about data or
// safety must therefore be an argument.
func contextKeys() map[string]string {
	return map[string]string{
		// Hints: a storage that ignores one remains correct.
		"blobdir.reusableKey":    "a directory whose blobs save a download, once their hashes match",
		"hostaddr.contextKey":    "a cache of resolved names",
		"loadhint.blobCheckKey":  "saves a round trip for each blob",
		"loadhint.jobKey":        "the call is background work, which yields to clients",
		"loadhint.listAfterKey":  "the caller needs only the end of a listing",
		"loadhint.optionalKey":   "the load is not worth a wait",
		"loadhint.sharedKey":     "the caller of a load needs no copy of its own",
		"recordcache.allowedKey": "the load may be answered from the cache",

		// Identity: where a call comes from.
		"admin.connKey":            "the connection of a request, which net/http passes in no other way",
		"admin.connectionKey":      "that connection's entry in the limit of connections",
		"admin.notForwardedKey":    "why a standby answers a request itself",
		"cmdline.contextKey":       "how the commands in hints reach this server",
		"gatewayproto.callerKey":   "the client that has requested a pack",
		"health.committerKey":      "the server that announces a commit itself",
		"http.LocalAddrContextKey": "the address at which a request has arrived",
		"loadhint.streamKey":       "the sequence of loads, for read-ahead",

		// Progress, timeouts and reports to the caller.
		"deadline.stepsKey":        "the timeout of each step of a call",
		"gatewayproto.tapKey":      "receives the messages of a connection",
		"loadhint.missingBlobsKey": "receives the records whose blobs may be missing",
		"nonpickle.reportKey":      "receives the number of objects that a search for garbage keeps for other programs",
		"progress.boardKey":        "the tasks that an operator sees",
		"progress.stepKey":         "the progress of one of them",
		"s3.callKey":               "the timeout of a request, through the S3 library",
		"silence.Key":              "the progress that restarts a timeout",

		// Exceptions: these do change a result, but must pass through a released interface that has no
		// parameter for them, and through its users' wrappers. Do not add to them.
		"loadhint.headKey":     "Storage.LastTID: look for new commits, and describe the result",
		"loadhint.readingKey":  "any read: what it needs, and what to do about damage; see loadhint.Reading",
		"loadhint.replicaKey":  "OpenBlob: read one backend's copy",
		"olddata.repeatKey":    "Packer.Pack: keep the files from before the pack that this one completes",
		"openargs.argsKey":     "Backend.Open: the arguments of the storage's owner; see openargs.Args",
		"opening.mustExistKey": "Backend.Open: create nothing; released as storage.MustExist",
	}
}

// contextKey returns the key that n sets or looks up, or nil. The lookups reveal the keys of contexts that
// implement Value themselves.
func contextKey(n ast.Node) ast.Expr {
	c, ok := n.(*ast.CallExpr)
	switch {
	case !ok:
	case called(c) == "context.WithValue":
		if literal, ok := c.Args[1].(*ast.CompositeLit); ok {
			return literal.Type
		}
		return c.Args[1]
	case strings.HasSuffix(called(c), ".Value") && len(c.Args) == 1:
		if literal, ok := c.Args[0].(*ast.CompositeLit); ok {
			return literal.Type
		}
	}
	return nil
}

func TestContextsCarryOnlyPermittedKeys(t *testing.T) {
	t.Parallel()
	permitted, seen := contextKeys(), make(map[string]bool)
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		for n := range ast.Preorder(s.file) {
			expr := contextKey(n)
			if expr == nil {
				continue
			}
			key := types.ExprString(expr)
			if !strings.Contains(key, ".") {
				key = s.file.Name.Name + "." + key
			}
			if seen[key] = true; permitted[key] == "" {
				t.Errorf("%s: the context key %s is not on the list; pass an argument instead", s.at(n), key)
			}
		}
	}
	for key := range permitted {
		if !seen[key] {
			t.Errorf("the context key %s is on the list and is not used", key)
		}
	}
}
