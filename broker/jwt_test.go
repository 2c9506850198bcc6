package broker

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/access"
)

func TestAJWTAsAPasswordNeedsTLSLikeAToken(t *testing.T) {
	b := &Broker{o: Options{PasswordsWithoutTLS: true, VerifyJWT: func(context.Context, access.Secret) (access.Principal, error) {
		return access.Principal{User: access.AdminUser}, nil
	}}}
	logIn := func(confidential bool) error {
		_, _, err := b.verifyNamedJWT(access.ClosedRules(), &NamedSecret{Confidential: confidential}, "")
		return err
	}
	require.NoError(t, logIn(true))
	require.ErrorIs(t, logIn(false), errPlainToken)
	b.o.TokensWithoutTLS = true
	require.NoError(t, logIn(false))
}
