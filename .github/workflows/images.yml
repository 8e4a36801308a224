# Pushes the images of a release when its draft is published, if IMAGE_REPOSITORY is set.
# docs/internals/releasing.md describes the settings.
name: images

on:
  release:
    types: [published]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  push:
    if: vars.IMAGE_REPOSITORY != ''
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - name: Download the images
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          TAG: ${{ github.event.release.tag_name }}
        run: |
          gh release download "$TAG" \
            --pattern '*.oci.tar' --pattern image-tags.txt --pattern SHA256SUMS
          sha256sum --check --ignore-missing SHA256SUMS

      - name: Push every tag
        env:
          REPOSITORY: ${{ vars.IMAGE_REPOSITORY }}
          USERNAME: ${{ secrets.REGISTRY_USERNAME }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          sudo apt-get update
          sudo apt-get install --yes skopeo
          skopeo login --username "$USERNAME" --password-stdin "${REPOSITORY%%/*}" <<< "$PASSWORD"
          while read -r archive tag; do
            skopeo copy --all --preserve-digests "oci-archive:$archive" "docker://$REPOSITORY:$tag"
          done < image-tags.txt
