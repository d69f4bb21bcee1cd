- name: Check the package's path
  ansible.builtin.assert:
    that: quire_package | length > 0
    fail_msg: Set quire_package to the path of quire_VERSION_ARCH.deb.
    quiet: true

# Also in check mode, which reads the package's version on the host.
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ quire_package }}"
    dest: /var/cache/quire-package/
    mode: "0644"
  check_mode: false

- name: Compare the package with the installed version
  ansible.builtin.shell:
    cmd: |
      installed=$(dpkg-query -W -f '${db:Status-Status} ${Version}' quire 2>/dev/null)
      version=$(dpkg-deb -f {{ quire_deb | quote }} Version) || exit
      [ "$installed" = "installed $version" ] || echo differs
  register: quire_version
  changed_when: false
  check_mode: false

- name: Look for a node
  ansible.builtin.stat:
    path: /var/lib/quire/node.json
  register: quire_node

- name: Read a member's login option
  ansible.builtin.command: grep -E '^ *QUIRE_LOGIN *=' /etc/quire/node.env
  register: quire_login
  changed_when: false
  # The line or the file may be missing.
  failed_when: false
  check_mode: false
  when: quire_node.stat.exists

- name: Compare the environment file
  ansible.builtin.copy:
    content: "{{ quire_environment_text }}"
    dest: /etc/quire/node.env
    mode: "0600"
  check_mode: true
  diff: false
  register: quire_environment_file
  when: quire_environment | length > 0

- name: Note which hosts are members, and which must be restarted
  ansible.builtin.set_fact:
    quire_is_member: "{{ quire_node.stat.exists }}"
    quire_is_outdated: "{{ quire_version.stdout == 'differs' or quire_environment_file is changed }}"

- name: Refuse to create a second cluster
  ansible.builtin.assert:
    that: quire_members | length > 0 or groups[quire_group] | difference(ansible_play_hosts) | length == 0
    fail_msg: No host of this run is a member, and others were left out. Include a member, or all hosts of a new cluster.
    quiet: true

- name: Upgrade the members
  ansible.builtin.import_tasks: upgrade.yml
  when: quire_members | length > 0

- name: Install on new hosts
  ansible.builtin.import_tasks: install.yml
  when: not quire_is_member and quire_is_outdated

- name: Create the cluster and join it
  ansible.builtin.import_tasks: join.yml
  when: not ansible_check_mode

- name: Apply the settings and enrol
  ansible.builtin.import_tasks: configure.yml
  when: not ansible_check_mode and inventory_hostname == quire_first
