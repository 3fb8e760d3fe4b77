"""A secret that is only a variable or a placeholder is refused, wherever it stands."""

import base64
import string
from random import Random

import pytest
from msgspec import Struct

from mpreg_node.config.decode import Decoder
from mpreg_node.config.load import read_config
from mpreg_node.config.placeholders import why_no_secret

VARIABLES = [
    "$JWT_SECRET_KEY_OF_PRODUCTION",
    "$jwt_secret",
    " '$JWT_SECRET'\n",
    "$$JWT_SECRET",
    "prod-$JWT_SECRET-$REGION",
    "$env:JWT_SECRET",
    "${JWT_SECRET}",
    "${JWT_SECRET:?set it}",
    "$(JWT_SECRET)",
    "$(cat /run/secrets/jwt)",
    "`openssl rand -base64 32`",
    "%JWT_SECRET%",
    "{{ a }}-{{ b }}",
    "%A_B%%C_D%",
    "prod-%JWT_SECRET%",
    "%(jwt_secret)s",
    "{{ vault_jwt_secret }}",
    "{{ .Values.jwt.secret | b64enc }}",
    "${{ secrets.JWT }}",
    "<%= ENV['JWT'] %>",
    "{jwt_secret}",
    "#{JwtSecret}#",
    "((jwt-secret))",
    "@JWT_SECRET@",
    "__JWT_SECRET__",
    "JWT_SECRET_KEY_OF_PRODUCTION",
    "vault:secret/data/mpreg#jwt",
    "ENC[AES256_GCM,data:Tr7o=,type:str]",
    "/run/secrets/jwt",
    "/etc/mpreg/jwt_secret.txt",
    "\\$JWT_SECRET",
    "\\${JWT_SECRET}",
    "{$JWT_SECRET}",
    "${JWT_SECRET",
    "$JWT_SECRET;",
    "JWT_SECRET=$JWT_SECRET",
    "\ufeff$JWT_SECRET",
    "\u201c$JWT_SECRET\u201d",
    "$K8S_EU1_PROD_V2_2024_A1B2C3D4",
    "$myAppJwtKeyV2ForEuProd",
    "prod-$jwt_secret",
    '${data.vault["jwt"].value}',
    "$__file{/etc/jwt}",
    "$(openssl rand -base64 32 | tr -d '\\n')",
    "{{ lookup('env', 'JWT') ~ suffix }}",
    "$ANSIBLE_VAULT;1.1;AES256\n6231336539666234",
    "<path:secret/data/mpreg#jwt>",
    "@Microsoft.KeyVault(SecretUri=https://vault.example/secrets/jwt/)",
    "projects/shop/secrets/jwt/versions/latest",
    "op://prod/h7k2m9x4q1w8e5r3t6y0/password",
    "ENV['JWT_SECRET']",
]
PLACEHOLDERS = [
    "<your secret>",
    "<secret>",
    "[redacted]",
    "***",
    "...",
    "changeme",
    "changeme" * 4,
    "CHANGE_ME_0123456789_0123456789_0123",
    "please-change-this-in-production",
    "ReplaceWithALongRandomString",
    "your-256-bit-secret",
    "your-super-secret-jwt-token-with-at-least-32-characters-long",
    "insert-a-long-random-text-here",
    "TODO: generate one",
    "generate-with-openssl-rand-base64-32",
    "(sensitive value)",
]


@pytest.mark.parametrize("text", VARIABLES + PLACEHOLDERS)
def test_a_secret_that_is_none_is_refused_and_not_shown(text):
    data = {"security": {"authentication": {"secret_key": "${SECRET}"}}}
    _, (problem,) = read_config(data=data, env={"SECRET": text})
    assert problem.path == "security.authentication.secret_key"
    assert ("was not expanded" if text in VARIABLES else "got a placeholder") in problem.message
    assert text not in str(problem)


@pytest.mark.parametrize(
    "text",
    [
        "correct horse battery staple, twice",
        "correct horse battery staple set it free",
        "$2b$12$R9h/cIPz0gi.URNNX3kh2O",
        "exchange-messages-0123456789",
        "$Zk3pQ9vL2mX8rT5wY1nB7cD4fG6hJ0aE",
        "!Zk3pQ9vL2mX8rT5wY1nB7cD4fG6hJ0a!",
        "Zk3pQ9vL2mX8{rT5wY1n}B7cD4fG6hJ0a",
        "UoeyC1UcbXbwgHRBLkIU95OJDQB2$KIU",
        "PROD_KEY_8F3A9C0D1B7E4A568F3A9C0D1B7E4A56",
    ],
)
def test_a_secret_that_only_resembles_one_is_taken(text):
    assert not why_no_secret(text)


@pytest.mark.slow
def test_generated_secrets_are_taken():
    rng = Random(1)
    signs = string.ascii_letters + string.digits + string.punctuation
    for _ in range(3_000):
        raw = rng.randbytes(32)
        for text in (base64.b64encode(raw).decode(), raw.hex(), "".join(rng.choices(signs, k=32))):
            assert not why_no_secret(text), text


class Options(Struct):
    password: str = ""
    api_key: str = ""
    tokens: tuple[str, ...] = ()
    servers: tuple[str, ...] = ()
    cache_key: str = ""
    password_env: str = ""
    private_key: str = ""


@pytest.mark.parametrize(
    ("options", "is_refused"),
    [
        ({"password": "$PASSWORD"}, True),
        ({"api_key": "changeme"}, True),
        ({"tokens": ["b7c1", "%TOKEN%"]}, True),
        ({"servers": ["nats://me:$PASSWORD@host"]}, True),
        ({"servers": ["nats://{{ token }}@host"]}, True),
        ({"servers": ["nats://me:b7c1@host", "nats://host:4222"]}, False),
        ({"password_env": "DB_PASSWORD"}, False),
        ({"private_key": "/run/secrets/key.pem"}, False),
        ({"cache_key": "user:{id}"}, False),
    ],
)
def test_the_secrets_of_plugins_are_looked_at_too(options, is_refused):
    decoder = Decoder({})
    decoder.struct(Options, options, ())
    assert ["expected a secret" in problem.message for problem in decoder.problems] == [True] * is_refused
