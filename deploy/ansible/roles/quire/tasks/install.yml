- name: Write the environment file
  when: quire_environment_file is changed
  block:
    - name: Make /etc/quire
      ansible.builtin.file: {path: /etc/quire, state: directory, mode: "0755"}
    - name: Write /etc/quire/node.env
      ansible.builtin.copy:
        content: "{{ quire_environment_text }}"
        dest: /etc/quire/node.env
        mode: "0600"
      diff: false

# The package restarts the node, which first hands over its leadership and work. Ansible's apt module would need python3-apt.
- name: Install the package
  ansible.builtin.command: apt-get install -y -q -o DPkg::Lock::Timeout=120 {{ quire_deb | quote }}
  environment: {DEBIAN_FRONTEND: noninteractive}
  when: quire_version.stdout == 'differs'

- name: Restart the node with the new environment
  ansible.builtin.systemd: {name: quire, state: restarted}
  when: quire_version.stdout != 'differs'
