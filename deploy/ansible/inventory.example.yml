# One site. roles/quire/defaults/main.yml has all variables.
quire:
  hosts:
    vm1: {ansible_host: 192.0.2.11}
    vm2: {ansible_host: 192.0.2.12}
    vm3: {ansible_host: 192.0.2.13}
  vars:
    quire_cluster: Acme Berlin
    quire_package: ../../target/dist/quire_0.11.0_amd64.deb
