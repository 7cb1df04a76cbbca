"""Lowers the scrypt cost of a test repository's key file, which every command on the repository has to pay."""

import base64
import hashlib
import json
import subprocess

CHEAP_COST = 1024


def empty_repository(objects, passphrase):
    """Returns the files of a repository without backups that has the master key of the given one."""
    (file,) = (json.loads(content) for name, content in objects.items() if name.startswith("cluster/keys/"))
    # restic's format: a nonce, the AES-256-CTR ciphertext, and a Poly1305-AES tag.
    sealed = base64.b64decode(file["data"])
    nonce = sealed[:16]
    master_key = aes_ctr(derive(file, passphrase)[:32], nonce, sealed[16:-16])
    file["N"] = CHEAP_COST
    key = derive(file, passphrase)
    ciphertext = aes_ctr(key[:32], nonce, master_key)
    tag_key = key[48:] + aes_ctr(key[32:48], nonce, bytes(16))
    tag = openssl(ciphertext, "mac", "-binary", "-macopt", f"hexkey:{tag_key.hex()}", "POLY1305")
    file["data"] = base64.b64encode(nonce + ciphertext + tag).decode()
    content = json.dumps(file).encode()
    return {"cluster/config": objects["cluster/config"], f"cluster/keys/{hashlib.sha256(content).hexdigest()}": content}


def derive(file, passphrase):
    salt = base64.b64decode(file["salt"])
    return hashlib.scrypt(passphrase.encode(), salt=salt, n=file["N"], r=file["r"], p=file["p"], maxmem=1 << 30)


def aes_ctr(key, nonce, content):
    return openssl(content, "enc", f"-aes-{len(key) * 8}-ctr", "-K", key.hex(), "-iv", nonce.hex())


def openssl(content, *arguments):
    return subprocess.run(["openssl", *arguments], input=content, stdout=subprocess.PIPE, check=True).stdout
