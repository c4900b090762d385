package zodb

import (
	"errors"
	"fmt"
	"math/big"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
)

var errLiteral = errors.New("invalid number or string")

func integerTooLarge(limit int) error {
	return fmt.Errorf("an integer has more than %d KiB", limit>>10)
}

// literal decodes the argument of an opcode that needs parsing.
func literal(op byte, arg []byte, maxIntegerBytes int) (any, error) {
	switch op {
	case pickle.Long1, pickle.Long4:
		return binaryInteger(arg, maxIntegerBytes)
	case pickle.Int:
		if text := string(arg); text == "00" || text == "01" {
			return text == "01", nil
		}
		return decimalInteger(string(arg), maxIntegerBytes)
	case pickle.Long:
		return decimalInteger(strings.TrimSuffix(string(arg), "L"), maxIntegerBytes)
	case pickle.Float:
		if f, err := strconv.ParseFloat(string(arg), 64); err == nil {
			return f, nil
		}
	case pickle.String:
		if text, ok := pickle.Unquote(arg); ok {
			return Str(text), nil
		}
	case pickle.Unicode:
		if text, ok := pickle.UnescapeUnicode(arg); ok {
			return string(text), nil
		}
	}
	return nil, errLiteral
}

func binaryInteger(arg []byte, maxIntegerBytes int) (any, error) {
	switch {
	case len(arg) <= 8:
		unused := 64 - 8*len(arg)
		return int64(pickle.Uint(arg)) << unused >> unused, nil
	case len(arg) > maxIntegerBytes:
		return nil, integerTooLarge(maxIntegerBytes)
	}
	n := pickle.BigInt(arg)
	if n.IsInt64() {
		return n.Int64(), nil
	}
	return n, nil
}

func decimalInteger(text string, maxIntegerBytes int) (any, error) {
	if len(text) > 3*maxIntegerBytes { // a byte takes fewer than three digits
		return nil, integerTooLarge(maxIntegerBytes)
	}
	if n, err := strconv.ParseInt(text, 10, 64); err == nil {
		return n, nil
	}
	n, ok := new(big.Int).SetString(text, 10)
	switch {
	case !ok:
		return nil, errLiteral
	case n.BitLen() > 8*maxIntegerBytes:
		return nil, integerTooLarge(maxIntegerBytes)
	}
	return n, nil
}

// encodedBytes recognizes the calls with which Python 3 writes bytes in protocols 0 to 2.
func encodedBytes(callable any, args Tuple) (string, bool) {
	class, _ := callable.(Class)
	if class == (Class{"_codecs", "encode"}) && len(args) == 2 && args[1] == "latin1" {
		if text, ok := args[0].(string); ok {
			return latin1(text)
		}
	}
	return "", class.isBuiltin("bytes") && len(args) == 0
}

// latin1 encodes text in Latin-1. If that fails, it returns the part that it has encoded.
func latin1(text string) (string, bool) {
	var encoded strings.Builder
	for _, r := range text {
		if r > 0xff {
			return encoded.String(), false
		}
		encoded.WriteByte(byte(r))
	}
	return encoded.String(), true
}
