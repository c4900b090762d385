package remote

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/placement"
)

// The handshake carries the exchange of package placement, because only the host sees its disks.

const (
	placementWord = "placement="
	// The tags after "failed" for a [*placement.HeldError]. They are no part of its message.
	heldPrefix     = "held: "
	restoredPrefix = "restored: "
)

// withPlacement appends v to a line of the handshake, unless the line would become too long.
func withPlacement(line string, v any) string {
	text, _ := json.Marshal(v) // it has only strings and booleans
	if long := line + " " + placementWord + base64.RawURLEncoding.EncodeToString(text); len(long) < maxLine {
		return long
	}
	return line
}

// parsePlacement decodes word into v, and reports whether withPlacement has written it.
func parsePlacement(word string, v any) bool {
	encoded, ok := strings.CutPrefix(word, placementWord)
	text, err := base64.RawURLEncoding.DecodeString(encoded)
	return ok && err == nil && json.Unmarshal(text, v) == nil
}

// placement returns the surroundings of the offered backend, or the zero value.
func (o *offer) placement() (found placement.State) {
	for _, word := range o.capabilities {
		parsePlacement(word, &found)
	}
	return found
}

// failureText returns the text after "failed" for err.
func failureText(err error) string {
	held, ok := errors.AsType[*placement.HeldError](err)
	switch {
	case !ok:
		return err.Error()
	case held.Restored:
		return restoredPrefix + held.Reason
	}
	return heldPrefix + held.Reason
}

// parseFailure is the inverse of failureText.
func parseFailure(text string) error {
	if reason, ok := strings.CutPrefix(text, heldPrefix); ok {
		return &placement.HeldError{Reason: reason}
	}
	if reason, ok := strings.CutPrefix(text, restoredPrefix); ok {
		return &placement.HeldError{Reason: reason, Restored: true}
	}
	return errors.New(text)
}
