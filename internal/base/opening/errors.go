package opening

import (
	"errors"
	"strings"
)

// StorageError reports which storage of a configuration has failed to open.
type StorageError struct {
	Name string
	Err  error
}

func (e *StorageError) Error() string { return "storage " + e.Name + ": " + e.Err.Error() }
func (e *StorageError) Unwrap() error { return e.Err }

// FailedError reports all storages that have failed to open, in the order of the configuration.
type FailedError struct{ Storages []*StorageError }

func (e *FailedError) Error() string { return OneLine(e.Lines()) }

// Lines returns the lines of each error.
func (e *FailedError) Lines() (lines []string) {
	for _, s := range e.Storages {
		lines = append(lines, Lines(s)...)
	}
	return lines
}

func (e *FailedError) Unwrap() (errs []error) {
	for _, s := range e.Storages {
		errs = append(errs, s)
	}
	return errs
}

// Failures returns the errors of the storages that err blames.
func Failures(err error) []*StorageError {
	if failed, ok := errors.AsType[*FailedError](err); ok {
		return failed.Storages
	}
	if one, ok := errors.AsType[*StorageError](err); ok {
		return []*StorageError{one}
	}
	return nil
}

// Lines formats an error as one or more lines. The reasons why a mirror refuses to start are too long for one line.
func Lines(err error) []string {
	refused, ok := errors.AsType[interface {
		error
		Lines() []string
	}](err)
	if !ok {
		return []string{err.Error()}
	}
	before, after, _ := strings.Cut(err.Error(), refused.Error())
	lines := refused.Lines()
	lines[0] = before + lines[0]
	last := len(lines) - 1
	return append(lines[:last], strings.Split(lines[last]+after, "\n")...)
}

// OneLine joins the result of [Lines].
func OneLine(lines []string) string {
	trimmed := make([]string, len(lines))
	for i, line := range lines {
		trimmed[i] = strings.TrimSpace(line)
	}
	return strings.Join(trimmed, "; ")
}

// LossError reports a start that was refused because it would give up more data than the operator has
// accepted. It ends a request for a forced takeover, which must not take effect later.
type LossError struct {
	Reason string
	Hints  []string // advice for the operator, one line each
}

func (e *LossError) Error() string { return strings.Join(e.Lines(), "; ") }

// Lines returns the reason and the hints.
func (e *LossError) Lines() []string { return append([]string{e.Reason}, e.Hints...) }

// LossOffer is embedded in a refusal whose message offers to give up data. It adds no exported name.
type LossOffer struct{ text string }

// OfferLoss returns the offer that has the given text.
func OfferLoss(text string) LossOffer { return LossOffer{text} }

func (o LossOffer) offeredLoss() string { return o.text }

// OfferedLoss returns the part of the message of err that offers to give up data, or "".
func OfferedLoss(err error) string {
	type offering interface {
		error
		offeredLoss() string
	}
	if refusal, ok := errors.AsType[offering](err); ok {
		return refusal.offeredLoss()
	}
	return ""
}
