"""What the sources share: finding files, and reading the rows of each format."""
