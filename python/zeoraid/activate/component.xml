<component>
  <description>
    Importing the package selects zeoraid's client. It defines no section types.
  </description>
</component>
