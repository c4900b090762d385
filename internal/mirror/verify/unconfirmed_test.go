package verify_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
)

func TestUnconfirmedCopiesDecideNoVote(t *testing.T) {
	runScripted(t, verify.Options{Repair: true}, nil, []scriptedCase{
		{"they outvote their source", "good | evil unconfirmed | evil unconfirmed", "good reported | evil reported | evil reported"},
		{"one breaks a tie", "good | evil | evil unconfirmed", "good reported | evil reported | evil reported"},
		{"they only outvote each other", "!bad unconfirmed | good unconfirmed", "!bad reported | good reported"},
		{"the others have a majority", "good | good | good unconfirmed | evil", "good | good | good | good"},
		{"one is outvoted", "good | good unconfirmed | evil unconfirmed", "good | good | good"},
		{"all agree", "good unconfirmed | good unconfirmed", "good | good"},
		{"all are confirmed", "!bad | good", "good | good"},
	})
}
