"""The checks of packaging/install.sh. tests/cluster/install_script.rs runs it with the real binary."""

from sandbox import SandboxTest

INSTALL = "cat install.sh | sh -s -- --units units"
SIGN = "minisign -S -m SHA256SUMS -s"
DAMAGE = "echo | tee -a *.tar.gz"
INVALID = "no valid signature"


class InstallTest(SandboxTest):
    def setUp(self) -> None:
        super().setUp()
        self.write_script("shoal/bin/shoal", 'echo "$*" >ran')
        self.succeed(f"""
            for key in key other; do minisign -G -W -s $key -p $key.pub; done
            sed "s|^release_key=''|release_key=$(tail -n 1 key.pub)|; s|^release_url=''|release_url=file://$PWD/site|" \
                "$ROOT/packaging/install.sh" >install.sh
            mkdir original
            cd original
            for arch in amd64 arm64; do tar -C .. -czf shoal_1.0.0_$arch.tar.gz shoal; done
            sha256sum *.tar.gz >SHA256SUMS
            {SIGN} ../key""")

    def check(self, change: str, arguments: str, error: str | None) -> None:
        with self.subTest(change=change, arguments=arguments):
            self.succeed(f"rm -rf site ran; cp -r original site; cd site; {change}")
            if error:
                self.assert_fails(f"{INSTALL} {arguments}", error)
                self.succeed("test ! -e ran")
            else:
                self.succeed(f"{INSTALL} {arguments}; grep '^install --units' ran")

    def check_signatures(self) -> None:
        for change, error in (
            ("", None),
            (f"{SIGN} ../key -l", None),
            (r"sed -i 's/$/\r/' SHA256SUMS.minisig", None),
            (rf"sed -i 's/  / */; s/$/\r/; 1s/^/\xef\xbb\xbf/' SHA256SUMS; {SIGN} ../key", None),
            (DAMAGE, "does not match SHA256SUMS"),
            (f"{DAMAGE}; sha256sum *.tar.gz >SHA256SUMS", INVALID),
            (f"{SIGN} ../other; cp ../other.pub minisign.pub", INVALID),
            ("sed -i '3s/$/!/' SHA256SUMS.minisig", INVALID),
            ("sed -i 4d SHA256SUMS.minisig", INVALID),
            (": >SHA256SUMS.minisig", INVALID),
            ("rm SHA256SUMS.minisig", "signature of SHA256SUMS is missing"),
            ("truncate -s 40M SHA256SUMS", "failed to fetch"),
        ):
            self.check(change, "", error)

    def test_openssl_verifies_signatures(self) -> None:
        self.check_signatures()

    def test_minisign_verifies_signatures_without_openssl(self) -> None:
        self.write_script("bin/openssl", "exit 1")
        self.check_signatures()

    def test_only_an_unlisted_local_file_needs_no_signature(self) -> None:
        file = "site/shoal_1.0.0_amd64.tar.gz"
        for source in ("site", file, f"file://$PWD/{file}"):
            self.check("", source, None)
            self.check("rm SHA256SUMS.minisig", source, "is missing")
        self.check("rm SHA256SUMS*", file, None)
        self.check("rm SHA256SUMS*", f"{file} --public-key key.pub", "failed to fetch")

    def test_public_key_option_replaces_the_embedded_key(self) -> None:
        for key, error in (
            ("other.pub", None),
            ("$(tail -n 1 other.pub)", None),
            (r"<(sed 's/$/ \r/; 1s/^/\xef\xbb\xbf/' other.pub)", None),
            ("key.pub", INVALID),
            ("other", "takes a minisign.pub file"),
            ("/dev/null", "takes a minisign.pub file"),
            ("missing.pub", "takes a minisign.pub file"),
            ("''", "needs a value"),
        ):
            self.check(f"{SIGN} ../other", f"--public-key {key}", error)

    def test_verified_key_is_stored_unless_the_setting_exists(self) -> None:
        stored = 'grep -F -e "--set upgrade.public_keys=$(tail -n 1 key.pub)" ran'
        self.check("", "", None)
        self.succeed(stored)
        self.succeed("echo 'upgrade.public_keys = []' >own.toml")
        for change, arguments in (
            ("rm SHA256SUMS*", "site/shoal_1.0.0_amd64.tar.gz"),
            ("", "-- --set upgrade.public_keys="),
            ("", "-- --config own.toml"),
            ("mkdir -p ../units/etc/shoal/config.d; cp ../own.toml ../units/etc/shoal/config.d", ""),
        ):
            self.check(change, arguments, None)
            self.succeed(f"! {stored}")

    def test_stored_keys_verify_later_releases(self) -> None:
        self.succeed("""
            minisign -G -W -s third -p third.pub
            mkdir -p units/etc/shoal
            printf '# %s\\n[upgrade]\\npublic_keys = ["%s",\\n"%s"]\\n' $(tail -qn 1 key.pub third.pub other.pub) \\
                >units/etc/shoal/config.toml""")
        self.check(f"{SIGN} ../other", "", None)
        self.check("", "", INVALID)
        self.check("", "--public-key key.pub", None)
        self.check("rm SHA256SUMS*", "site/shoal_1.0.0_amd64.tar.gz", "failed to fetch")

    def test_invalid_flag_ends_the_script_before_it_installs(self) -> None:
        # The real binary would install itself on this host if the script went on.
        self.write_script(
            "shoal/bin/shoal",
            '''echo "$*" >>ran
            case $* in *--help) echo --check ;; *--node-lable*) echo unexpected argument; exit 2 ;; esac''',
        )
        self.succeed("tar -czf local.tar.gz shoal")
        result = self.shell("sh install.sh --no-start --join seed:6443 local.tar.gz -- --node-lable")
        self.assertEqual(result.returncode, 2, result.stderr)
        self.assertIn("unexpected argument", result.stderr)
        self.assertEqual(self.succeed("cat ran"), "install --help\ninstall --check -- --join seed:6443 --node-lable")

    def test_truncated_script_does_nothing(self) -> None:
        for missing in range(2, 16):
            result = self.shell(f"head -c -{missing} install.sh | sh -xs -- --help")
            self.assertNotIn("+ main", result.stderr)
