# For both packages; rpm.sh defines the macros. A removal keeps the data and its user.

# The programs must stay byte for byte those that the manifest signs, and the package reproducible.
%global __os_install_post %{nil}
%global _build_id_links none
%global _buildhost localhost
%global clamp_mtime_to_source_date_epoch 1
%global use_source_date_epoch_as_buildtime 1

Name: %{program}
Version: %{program_version}
Release: 1
Summary: %{program_summary}
License: Apache-2.0 OR MIT
Requires: ca-certificates
Requires(pre): shadow-utils

%description
%{summary}. The manual is /usr/share/doc/%{name}/manual/index.html.

%install
cp -aT %{tree} %{buildroot}

%files
%dir /etc/quire
%config(noreplace) /etc/quire/*.env
/usr/bin/*
/usr/lib/systemd/system/*
/usr/share/%{name}
/usr/share/bash-completion/completions/*
/usr/share/doc/%{name}
/usr/share/fish/vendor_completions.d/*
/usr/share/man/man1/*
/usr/share/zsh/site-functions/*

%pre
# rpm does not know the version that quire-updater has installed, and would take a downgrade for an upgrade.
if [ %{name} = quire ] && [ -e /var/lib/quire-updater/status.json ]; then
    installed=$(quire --version 2>/dev/null | sed 's/^[^ ]* //; s/-/~/')
    if [ "$({ echo "$installed"; echo '%{version}'; } | sort -V | tail -n 1)" != '%{version}' ]; then
        echo "quire-updater has installed Quire $installed, whose data %{version} may not open. Install that version or a later one." >&2
        exit 1
    fi
fi
if [ %{name} = quire ] && [ "$1" != 1 ] && [ ! -e /usr/lib/systemd/system/quire-usb.socket ]; then touch /run/quire-usb.enable; fi
getent passwd %{name} >/dev/null ||
    useradd --system --user-group --no-create-home --home-dir /var/lib/%{name} --shell /usr/sbin/nologin %{name}

%post
[ -e /var/lib/%{name} ] || install -d -o %{name} -g %{name} -m 700 /var/lib/%{name}
if [ "$1" = 1 ]; then systemctl --quiet enable %{units} || :; fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    if [ "$1" = 1 ]; then systemctl start %{units} || :; else systemctl try-restart %{units} || :; fi
fi
# The packages before 0.11.0 had no such unit, and an upgrade enables none.
if [ %{name} = quire ] && [ -e /run/quire-usb.enable ]; then
    rm /run/quire-usb.enable
    systemctl --quiet enable --now quire-usb.socket || :
fi

%preun
if [ "$1" = 0 ]; then
    systemctl --quiet disable --now %{units} || :
    rm -f /usr/bin/%{name}-new /usr/bin/%{name}-previous
fi
