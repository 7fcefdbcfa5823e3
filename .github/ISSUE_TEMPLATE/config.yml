blank_issues_enabled: false
contact_links:
  - name: Report a vulnerability
    url: https://github.com/vatra-mesh/vatra/blob/main/SECURITY.md
    about: Report vulnerabilities privately, as SECURITY.md describes. Do not open a public issue.
