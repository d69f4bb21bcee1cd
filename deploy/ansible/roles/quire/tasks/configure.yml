# Settings and the connection string hold secrets, so they go by standard input and only the error text is shown.
- name: Apply the settings
  ansible.builtin.command:
    cmd: quire settings apply /dev/stdin
    stdin: "{{ lookup('ansible.builtin.file', quire_settings) }}"
  register: quire_applied
  changed_when: quire_applied.stdout != 'no change'
  failed_when: false
  no_log: true
  when: quire_settings | length > 0

- name: Report refused settings
  ansible.builtin.fail:
    msg: "{{ quire_settings }}: {{ quire_applied.stderr }}"
  when: quire_applied.rc | default(0) != 0

- name: Enrol
  when: quire_connect | length > 0
  block:
    - name: Ask whether the cluster is enrolled
      ansible.builtin.command: quire status --format json
      register: quire_link
      changed_when: false
    - name: Enrol at the Web Admin
      ansible.builtin.command:
        cmd: quire enroll --connect @/dev/stdin
        stdin: "{{ quire_connect }}"
      register: quire_enrolled
      failed_when: false
      no_log: true
      when: (quire_link.stdout | from_json).upstream.state == 'disabled'
    - name: Report a failed enrolment
      ansible.builtin.fail:
        msg: "{{ quire_enrolled.stderr }}"
      when: quire_enrolled.rc | default(0) != 0
