package identity

import (
	"crypto/rand"
	"fmt"
	"regexp"
	"strconv"
)

// A secret that replaces another one says by itself what must outlive the change, so that
// whoever is given it, needs nothing else:
//
//	CHANGES_RANDOM_BLOCKKEY
//
// CHANGES counts the changes since the first secret, RANDOM is 130 bits, BLOCKKEY the key
// of block ids. The form is for ever; any other text is a first secret.
var successor = regexp.MustCompile(`^([1-9][0-9]{0,8})_[A-Z2-7]{26}_([A-Z2-7]{52})$`)

// changesMax ends the counting: one more would not fit the form.
const changesMax = 999_999_999

// Successor makes a new secret that replaces one.
func Successor(secret string) (string, error) {
	if err := CheckSecret(secret); err != nil {
		return "", err
	}
	k, err := derive(secret)
	if err != nil {
		return "", err
	}
	if changes(secret) == changesMax {
		return "", fmt.Errorf("the cluster's secret was changed %d times, which is the limit", changesMax)
	}
	return fmt.Sprintf("%d_%s_%s", changes(secret)+1, rand.Text(), keyIDText.EncodeToString(k.block[:])), nil
}

// Later tells whether a secret replaces another one. Of two that were made at the same
// time by different nodes, all nodes choose the same.
func Later(a, b string) bool {
	if x, y := changes(a), changes(b); x != y {
		return x > y
	}
	return changes(a) > 0 && a > b
}

// changes is how often the secret of a cluster had been changed when this one was made.
func changes(secret string) int {
	parts := successor.FindStringSubmatch(secret)
	if parts == nil {
		return 0
	}
	n, _ := strconv.Atoi(parts[1]) // nine digits at most
	return n
}

// blockKeyIn is the key of block ids that a secret carries, if it replaced another one.
func blockKeyIn(secret string) (key [32]byte, ok bool) {
	parts := successor.FindStringSubmatch(secret)
	if parts == nil {
		return key, false
	}
	raw, err := keyIDText.DecodeString(parts[2])
	ok = err == nil && copy(key[:], raw) == len(key)
	return key, ok
}

// KeyOf names a secret, as KeyIDs does.
func KeyOf(secret string) (KeyID, error) {
	k, err := derive(secret)
	if err != nil {
		return KeyID{}, err
	}
	return k.id, nil
}
